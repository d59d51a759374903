# Publishes a release for each tag such as v0.3.0: the files of `just release` for each system, a container
# image for two architectures, and the tag of the Go module. A version with a `-` is a release candidate.
# If the repository variable PUBLISH_PYPI is `true`, it also publishes the wheels. If PUBLISH_NPM is `true`,
# it publishes the npm packages. Both registries must have this workflow as a trusted publisher, so there is
# no secret. packaging/README.md lists the steps.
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
      # Go and npm refuse a package that names another repository.
      - name: Compare the address with the repository
        if: github.ref_type == 'tag'
        run: |
          url=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY
          if ! grep -qxF "module ${url#https://}/clients/go" clients/go/go.mod; then
            echo "::error::clients/go/go.mod does not have the address of this repository: run just set-repository $url"
            exit 1
          fi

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
        env:
          CANDIDATE: ${{ contains(github.ref_name, '-') }}
        run: |
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --generate-notes \
            --prerelease="$CANDIDATE" artifacts/*

  # Each language has a job of its own, so that it can be repeated alone.
  go:
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    permissions:
      contents: write
    steps:
      # Go finds the versions of a module in a subdirectory by tags that begin with that directory.
      - name: Tag the Go module
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh api "repos/$GITHUB_REPOSITORY/git/refs" -f "ref=refs/tags/clients/go/$GITHUB_REF_NAME" -f "sha=$GITHUB_SHA"

  pypi:
    if: vars.PUBLISH_PYPI == 'true'
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: pypi
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          path: artifacts
          merge-multiple: true
      # Without a password, twine uses trusted publishing. PyPI knows a release candidate by its version.
      - name: Publish the wheels
        run: pipx run twine==7.0.0 upload --non-interactive --skip-existing artifacts/*.whl

  npm:
    if: vars.PUBLISH_NPM == 'true'
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: npm
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          path: artifacts
          merge-multiple: true
      # Trusted publishing needs npm 11.5.1 or newer. Node.js 22 comes with npm 10.
      - uses: actions/setup-node@v7
        with:
          node-version: "24"
      - name: Publish the npm packages
        run: |
          version=${GITHUB_REF_NAME#v}
          tag=latest
          [[ $version != *-* ]] || tag=next
          # The main package is the last one, because it needs the others.
          for file in ./artifacts/kvorum-"$version"-{linux-*-npm,darwin-*-npm,any-npm-registry}.tgz; do
            name=$(tar -xzOf "$file" package/package.json | jq -r .name)
            # An earlier attempt may have published it.
            if [ "$(npm view "$name@$version" version 2>/dev/null)" != "$version" ]; then
              npm publish --access public --tag "$tag" "$file"
            fi
          done
