name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  REGISTRY: ghcr.io
  REPOSITORY: ${{ github.repository }}

jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - run: rustup update stable && rustup component add llvm-tools
      # The names of images are in lower case.
      - name: Build the files of the release
        run: |
          cargo xtask dist dist --image "$REGISTRY/${REPOSITORY,,}"
          echo "DUNLIN_BIN_DIR=$PWD/dist/bin" >> "$GITHUB_ENV"
      - name: Check that the tag matches the version
        run: test "v$("$DUNLIN_BIN_DIR/dunlin" --version | cut -d ' ' -f 2)" = "$GITHUB_REF_NAME"
      - name: Test the image
        run: docker/test.sh
      - name: Save the image
        run: |
          image=dunlin:${GITHUB_REF_NAME#v}
          docker tag dunlin:local "$image"
          docker save --output "dist/dunlin-$GITHUB_REF_NAME-$(uname -m)-linux-image.tar" "$image"
          gzip dist/*-image.tar
      - name: Keep only one copy of the Helm chart
        if: runner.arch != 'X64'
        run: rm dist/*.tgz
      - uses: actions/upload-artifact@v7
        with:
          name: dist-${{ matrix.runner }}
          path: dist/dunlin*

  publish:
    needs: build
    runs-on: ubuntu-latest
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with:
          path: dist
          merge-multiple: true
      - run: echo "IMAGE=$REGISTRY/${REPOSITORY,,}:${GITHUB_REF_NAME#v}" >> "$GITHUB_ENV"
      # Links are made absolute, because the notes are not shown beside the files.
      - name: Take the release notes from the changelog
        run: |
          awk -v version="${GITHUB_REF_NAME#v}" '/^## / { selected = $2 == version; next } selected' CHANGELOG.md \
            | sed -E "s|\]\(([^):]*)\)|]($GITHUB_SERVER_URL/$REPOSITORY/blob/$GITHUB_REF_NAME/\1)|g" > notes.md
          test -s notes.md
          printf '\nThe container image for x86-64 and ARM64 is **%s**.\n' "$IMAGE" >> notes.md
      - name: Publish the image for both architectures
        run: |
          docker login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          for architecture in x86_64 aarch64; do
            docker load --input "dist/dunlin-$GITHUB_REF_NAME-$architecture-linux-image.tar.gz"
            docker tag "dunlin:${GITHUB_REF_NAME#v}" "$IMAGE-$architecture"
            docker push "$IMAGE-$architecture"
          done
          docker buildx imagetools create --tag "$IMAGE" "$IMAGE-x86_64" "$IMAGE-aarch64"
      - name: Publish the release
        working-directory: dist
        run: |
          sha256sum dunlin* > SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --verify-tag --title "Dunlin ${GITHUB_REF_NAME#v}" --notes-file ../notes.md dunlin* SHA256SUMS
