name: full

on:
  schedule:
    - cron: "43 2 * * 6"
  workflow_dispatch:

permissions: {}

jobs:
  run:
    strategy:
      fail-fast: false
      matrix:
        include:
          - script: "test:full"
            minutes: 180
          # The simulations take several hours on 2 cores. GitHub allows a job six.
          - script: "test:full -- test/stress/simulation"
            minutes: 360
    name: npm run ${{ matrix.script }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ matrix.minutes }}
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@820762786026740c76f36085b0efc47a31fe5020 # v7.0.0
        with:
          node-version: 26
      - uses: ./.github/actions/micromamba
      - run: npm run ${{ matrix.script }}
