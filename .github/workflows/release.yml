name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  checks:
    strategy:
      matrix:
        steps: ["", upgrades] # Without a name, all usual steps run.
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # The releases are built from the history.
      - uses: ./.github/actions/rust
      - run: .ci/run ${{ matrix.steps }}

  build:
    strategy:
      matrix:
        include:
          - runner: ubuntu-24.04
            architecture: amd64
          - runner: ubuntu-24.04-arm
            architecture: arm64
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6

      - name: The tag names the version
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml

      - uses: ./.github/actions/rust

      # Programs that are built on Debian 12 also run on newer systems.
      - name: Programs and image
        env:
          IMAGE: quorate:${{ github.ref_name }}-${{ matrix.architecture }}
        run: |
          mkdir dist
          docker build -f server/packaging/Containerfile --target programs --output programs .
          docker build -f server/packaging/Containerfile --tag "$IMAGE" \
              --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" .
          docker run --detach --name trial "$IMAGE"
          docker exec trial quorate set greeting hello --timeout 60s
          docker save "$IMAGE" | gzip >"dist/quorate-${GITHUB_REF_NAME#v}-image-${{ matrix.architecture }}.tar.gz"

      - name: Package and archive
        run: |
          sudo apt-get update -qq
          sudo apt-get install -y -qq lintian
          .ci/package programs
          server/packaging/build-deb programs dist
          server/packaging/build-archive programs dist

      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.architecture }}
          if-no-files-found: error
          path: |
            dist/*.deb
            dist/*.tar.gz

  publish:
    needs: [checks, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@v7
        with:
          merge-multiple: true

      - name: One image for both architectures
        run: |
          IMAGE=ghcr.io/${GITHUB_REPOSITORY,,} # The name of an image has no capital letters.
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for architecture in amd64 arm64; do
              docker load --input quorate-*-image-$architecture.tar.gz
              docker tag "quorate:$GITHUB_REF_NAME-$architecture" "$IMAGE:$GITHUB_REF_NAME-$architecture"
              docker push "$IMAGE:$GITHUB_REF_NAME-$architecture"
          done
          docker buildx imagetools create --tag "$IMAGE:${GITHUB_REF_NAME#v}" \
              "$IMAGE:$GITHUB_REF_NAME-amd64" "$IMAGE:$GITHUB_REF_NAME-arm64"

      - name: Release
        env:
          PAGES: ${{ github.server_url }}/${{ github.repository }}/blob/${{ github.ref_name }}
        run: |
          sha256sum -- * >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag \
              --title "Quorate ${GITHUB_REF_NAME#v}" \
              --notes "[Changes]($PAGES/CHANGELOG.md). [How to install]($PAGES/docs/deploying.md)." -- *
