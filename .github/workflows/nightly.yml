name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    name: Long tests, mutations and 4,500 seeds
    runs-on: ubuntu-latest
    timeout-minutes: 300
    container:
      image: python:3.14-bookworm
      options: --privileged --init # the tests create network namespaces, and mount small disks
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0 # the upgrade test builds the latest release tag
      - run: git config --global --add safe.directory "$PWD"
      - run: .ci/run --long

  compose:
    name: The guide's Docker Compose commands
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: docker compose --file deploy/compose.yaml up --build --detach --wait
      - run: docker compose --file deploy/compose.yaml exec node1 metastore status
      - run: docker compose --file deploy/compose.yaml exec node1 metastore token create web --write web/
      - run: docker compose --file deploy/compose.yaml down
      - if: failure()
        run: docker compose --file deploy/compose.yaml logs

  audit:
    name: Known vulnerabilities of the dependencies
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: pipx run pip-audit --no-deps --disable-pip -r requirements-dev.txt
