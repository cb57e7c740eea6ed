"""Entry point for ``python -m replica.cli``, which is the same as ``synod``."""

from replica.cli import main

if __name__ == "__main__":
    main()
