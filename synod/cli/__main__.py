"""Entry point for ``python -m synod.cli``, which is the same as ``synod``."""

from synod.cli import main

if __name__ == "__main__":
    main()
