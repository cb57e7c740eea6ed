# The hooks use the environment that `make check` creates, so they agree with CI about every version.
repos:
  - repo: local
    hooks:
      - id: ruff-check
        name: ruff check
        entry: .venv/bin/ruff check --fix --force-exclude
        language: system
        types: [python]
      - id: ruff-format
        name: ruff format
        entry: .venv/bin/ruff format --force-exclude
        language: system
        types: [python]
      - id: vocabulary
        name: standard terms
        entry: .venv/bin/python scripts/vocabulary.py
        language: system
        types: [text]
      - id: protos
        name: generated code is current
        entry: .venv/bin/python scripts/check_protos.py
        language: system
        files: ^(protos|replica/wire)/
        pass_filenames: false
