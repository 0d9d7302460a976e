name: ci
on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
jobs:
  ci:
    # The gate on every change; the long tests every night and on request.
    name: ${{ (github.event_name == 'push' || github.event_name == 'pull_request') && 'gate' || 'long' }}
    runs-on: ubuntu-latest
    strategy:
      fail-fast: false
      matrix:
        # On a cold machine, the long tests take longer than one job may. Each of four jobs runs every fourth part.
        shard: ${{ fromJSON((github.event_name == 'push' || github.event_name == 'pull_request') && '[0]' || '[0, 1, 2, 3]') }}
    # `.ci/servers` installs Debian 12's packages. Tests wait until a killed process is gone, which needs an init.
    container:
      image: debian:12
      # Some long tests create namespaces.
      options: --init --privileged
    timeout-minutes: 300
    steps:
      # For the checkout and for Rust; the scripts install the rest.
      - run: apt-get update && apt-get install -y --no-install-recommends bzip2 ca-certificates curl git
      - uses: actions/checkout@v4
        with:
          # `.ci/long` builds the released commit.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: dtolnay/rust-toolchain@1.95
        with:
          components: clippy, rustfmt
      # For the servers of Kubernetes and S3, and for other server versions.
      - uses: mamba-org/setup-micromamba@v2
      - uses: Swatinem/rust-cache@v2
      - if: github.event_name == 'push' || github.event_name == 'pull_request'
        run: .ci/run
        timeout-minutes: 75
      - if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
        run: .ci/long --list | awk 'NR % 4 == ${{ matrix.shard }}' | xargs .ci/long
