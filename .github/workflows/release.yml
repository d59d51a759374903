# Publishes a release for each tag such as v0.1.0: the files of `just release` for each system, and a
# container image for two architectures. If the secret PYPI_TOKEN exists, it also publishes the wheels. If
# NPM_TOKEN exists, it publishes the npm packages; that token needs the name kvorum and the scope @kvorum.
# Started by hand, it builds and tests the files, and keeps them as artifacts of the run.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Compare the tag with the version
        if: github.ref_type == 'tag'
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml

  build:
    needs: version
    uses: ./.github/workflows/build.yml

  publish:
    # A run by hand publishes nothing, even if it is started on a tag.
    if: github.event_name == 'push'
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@v8
        with:
          path: artifacts
          merge-multiple: true
      - name: Check and join the checksums
        working-directory: artifacts
        run: |
          cat SHA256SUMS-* >SHA256SUMS
          rm SHA256SUMS-*
          sha256sum --check SHA256SUMS
      - name: Publish the image
        run: |
          version=${GITHUB_REF_NAME#v}
          image=ghcr.io/${GITHUB_REPOSITORY,,}
          echo "$GH_TOKEN" | skopeo login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
          echo "$GH_TOKEN" | docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
          for arch in amd64 arm64; do
            skopeo copy --preserve-digests "oci-archive:artifacts/kvorum-$version-linux-$arch-image.tar" \
              "docker://$image:$version-$arch"
          done
          docker buildx imagetools create --tag "$image:$version" "$image:$version-amd64" "$image:$version-arm64"
      - name: Publish the files
        run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --generate-notes artifacts/*

  # Each registry has a job of its own, so that it can be repeated alone. A secret cannot be the condition
  # of a job.
  pypi:
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    env:
      HAS_TOKEN: ${{ secrets.PYPI_TOKEN != '' }}
    steps:
      - uses: actions/download-artifact@v8
        if: env.HAS_TOKEN == 'true'
        with:
          path: artifacts
          merge-multiple: true
      - name: Publish the wheels
        if: env.HAS_TOKEN == 'true'
        env:
          TWINE_USERNAME: __token__
          TWINE_PASSWORD: ${{ secrets.PYPI_TOKEN }}
        run: pipx run twine==7.0.0 upload --non-interactive --skip-existing artifacts/*.whl

  npm:
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    env:
      HAS_TOKEN: ${{ secrets.NPM_TOKEN != '' }}
    steps:
      - uses: actions/download-artifact@v8
        if: env.HAS_TOKEN == 'true'
        with:
          path: artifacts
          merge-multiple: true
      - name: Publish the npm packages
        if: env.HAS_TOKEN == 'true'
        env:
          NPM_TOKEN: ${{ secrets.NPM_TOKEN }}
        run: |
          # npm reads the variable, so the token is in no file.
          registry=$(npm config get registry)
          echo "${registry#https:}:_authToken=\${NPM_TOKEN}" >>~/.npmrc
          version=${GITHUB_REF_NAME#v}
          tag=latest
          [[ $version != *-* ]] || tag=next
          # The main package is the last one, because it needs the others.
          for file in ./artifacts/kvorum-"$version"-{linux-*,darwin-*,any}-npm.tgz; do
            name=$(tar -xzOf "$file" package/package.json | jq -r .name)
            # An earlier attempt may have published it.
            if [ "$(npm view "$name@$version" version 2>/dev/null)" != "$version" ]; then
              npm publish --access public --tag "$tag" "$file"
            fi
          done
