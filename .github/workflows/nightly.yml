name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  nightly:
    name: ${{ matrix.part }}
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    strategy:
      fail-fast: false
      matrix:
        part: [containers, power-cuts, seeds, store-seeds, soak, zoo, model, model-copies, laws, everyday, slow-faults, slow-integration, slow-other, latest-peers, last-release, old-sqlite, lowest, newest, wheels]
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the upgrade tests check out earlier releases
          persist-credentials: false
      - uses: ./.github/actions/setup
      - name: Run as root, for namespaces and mounts
        shell: bash # with pipefail
        run: |
          mkdir -p build/test-logs
          sudo git config --system --add safe.directory "$PWD"
          sudo env "PATH=$PATH" CI=true .ci/nightly ${{ matrix.part }} 2>&1 | tee build/test-logs/output.log
      - if: always()
        uses: ./.github/actions/keep-logs
