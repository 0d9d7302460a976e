# Builds the Python, Java and Node packages on macOS and Windows with the commands of docs/installing.md, and tries them.
# It also runs the README's two commands.
name: platforms
on:
  schedule:
    - cron: "47 2 * * *"
  workflow_dispatch:
  workflow_call:
permissions:
  contents: read
jobs:
  readme:
    strategy:
      fail-fast: false
      matrix:
        system: [macos, ubuntu]
    runs-on: ${{ matrix.system }}-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - uses: dtolnay/rust-toolchain@1.95
      - run: commands=$(grep '^cargo ' README.md) && bash -exc "$commands"
  packages:
    strategy:
      fail-fast: false
      matrix:
        system: [macos, windows]
    runs-on: ${{ matrix.system }}-latest
    timeout-minutes: 120
    defaults:
      run:
        shell: bash
    steps:
      # The packages' licences are links.
      - run: git config --global core.symlinks true
      - uses: actions/checkout@v4
      - uses: dtolnay/rust-toolchain@1.95
      - uses: ./.github/actions/runtimes
      # A release takes its libraries for macOS from this job.
      - if: matrix.system == 'macos'
        run: dev/packaging/licenses
      - run: python -m pip wheel --no-deps --wheel-dir dist ./clients/python
      - run: node clients/node/pack.mjs dist
      - run: npm ci && npm pack --pack-destination ../../dist
        working-directory: clients/typescript
      - run: |
          clients/java/build
          source dev/packaging/tools
          tar -czf "dist/leasehold-${version:?}-maven.tar.gz" -C ~/.m2/repository leasehold
      - run: python dev/packaging/smoke.py dist
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.system }}
          path: dist
