name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read

jobs:
  dist:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      image: rust:1.100-bookworm
      options: --privileged --volume /var/lib/containers
    steps:
      - uses: actions/checkout@v5
      - run: git config --global --add safe.directory "$PWD"
      - run: apt-get update && apt-get install -y buildah jq mmdebstrap python3-pip
      - run: pip install --break-system-packages cargo-zigbuild ziglang
      - run: rustup target add aarch64-unknown-linux-gnu
      - run: make dist
      - uses: actions/upload-artifact@v5
        with:
          name: packages
          path: target/dist
          if-no-files-found: error

  draft:
    needs: dist
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: packages
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." ./*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
