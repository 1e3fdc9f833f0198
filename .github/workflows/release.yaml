name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - run: rustup update stable && rustup component add llvm-tools
      - name: Build the binaries, the archive and the Debian package
        run: |
          cargo xtask dist dist
          echo "DUNLIN_BIN_DIR=$PWD/dist/bin" >> "$GITHUB_ENV"
      - name: Check that the tag matches the version
        run: test "v$("$DUNLIN_BIN_DIR/dunlin" --version | cut -d ' ' -f 2)" = "$GITHUB_REF_NAME"
      - name: Test the image
        run: sudo --preserve-env=DUNLIN_BIN_DIR docker/test.sh
      - name: Save the image
        run: |
          name=dunlin-$GITHUB_REF_NAME-$(uname -m)-linux
          docker tag dunlin:local "dunlin:$GITHUB_REF_NAME"
          docker save "dunlin:$GITHUB_REF_NAME" | gzip > "dist/$name-image.tar.gz"
      - uses: actions/upload-artifact@v4
        with:
          name: dist-${{ matrix.runner }}
          path: dist/dunlin*

  publish:
    needs: build
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          merge-multiple: true
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          sha256sum dunlin* > SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --generate-notes dunlin* SHA256SUMS
