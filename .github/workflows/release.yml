# Builds, tries and publishes a release when a tag vVERSION is pushed. docs/releasing.md lists what the owner must set up first.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  platforms:
    uses: ./.github/workflows/platforms.yml
  build:
    needs: platforms
    runs-on: ubuntu-latest
    container:
      image: debian:12
      # The checks create namespaces and mounts.
      options: --init --privileged
    timeout-minutes: 360
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends bzip2 ca-certificates curl git
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: The tag is the version
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: dtolnay/rust-toolchain@1.95
        with:
          components: clippy, rustfmt
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/run
      - uses: actions/download-artifact@v4
        with:
          name: macos
          path: target/macos
      - run: LEASEHOLD_MACOS=target/macos .ci/release
      - run: .ci/release --arm64
      - run: .ci/release-check
      - run: .ci/release-check --arm64
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist
  # The files that will be published, on the systems that the build can only imitate.
  smoke:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-latest, windows-latest, ubuntu-latest, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: dist
          path: dist
      - uses: ./.github/actions/runtimes
      - run: python dev/packaging/smoke.py dist
      - if: runner.os == 'Linux'
        run: |
          docker run --rm --volume "$PWD:/checkout:ro" --workdir /checkout alpine:3 \
            sh -c 'apk add py3-pip openjdk17-jdk npm && python3 dev/packaging/smoke.py dist'
  # One job for each registry, so that a failed one can be repeated alone. Each can follow a partial run.
  publish:
    needs: smoke
    runs-on: ubuntu-latest
    # PyPI allows one pending publisher for each environment.
    environment: ${{ matrix.registry == 'pypi-cli' && 'release-cli' || 'release' }}
    permissions:
      contents: write
      id-token: write
      packages: write
    strategy:
      fail-fast: false
      matrix:
        registry: [github, image, pypi-locks, pypi-cli, npm, crates]
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: dist
          path: dist
      - if: matrix.registry == 'github'
        run: |
          gh release view "$GITHUB_REF_NAME" || gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes 'See CHANGELOG.md.'
          if [ "$(gh release view "$GITHUB_REF_NAME" --json isDraft --jq .isDraft)" = false ]; then exit; fi
          gh release upload --clobber "$GITHUB_REF_NAME" dist/*
          gh release edit "$GITHUB_REF_NAME" --draft=false
        env:
          GH_TOKEN: ${{ github.token }}
      - if: matrix.registry == 'image'
        run: |
          version=${GITHUB_REF_NAME#v}
          image=ghcr.io/${GITHUB_REPOSITORY,,}:$version
          docker login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<<"$GH_TOKEN"
          skopeo copy "oci-archive:dist/leasehold-$version-oci.tar" "docker://$image-amd64"
          skopeo copy "oci-archive:dist/leasehold-$version-arm64-oci.tar" "docker://$image-arm64"
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
        env:
          GH_TOKEN: ${{ github.token }}
      - if: startsWith(matrix.registry, 'pypi')
        run: mkdir wheels && cp "dist/leasehold_${REGISTRY#pypi-}"-* wheels
        env:
          REGISTRY: ${{ matrix.registry }}
      - if: startsWith(matrix.registry, 'pypi')
        uses: pypa/gh-action-pypi-publish@release/v1
        with:
          packages-dir: wheels
          skip-existing: true
      # Trusted publishing needs npm 11.5.1.
      - if: matrix.registry == 'npm'
        uses: actions/setup-node@v4
        with:
          node-version: 24
      - if: matrix.registry == 'npm'
        run: dev/packaging/publish npm dist/*.tgz
      - if: matrix.registry == 'crates'
        uses: dtolnay/rust-toolchain@1.95
      - if: matrix.registry == 'crates'
        run: dev/packaging/crates package --locked && dev/packaging/crates publish --locked
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}
