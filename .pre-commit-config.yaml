# `pre-commit install` turns this on. The hook uses the ruff of requirements-dev.txt, as CI does.
repos:
  - repo: local
    hooks:
      - id: ruff
        name: format and lint
        entry: python3 scripts/fix
        language: system
        types: [python]
        pass_filenames: false
