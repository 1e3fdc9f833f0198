name: Toolchains
description: Installs what .ci/install expects beside Rust, in a Debian 12 container. Debian's own versions are too old.

runs:
  using: composite
  steps:
    - uses: actions/setup-go@v6
      with:
        go-version-file: tests/clients/go-v2/go.mod
        cache: false
    - uses: actions/setup-java@v6
      with:
        distribution: temurin
        java-version: 25
    - uses: actions/setup-node@v7
      with:
        node-version: 26
    - uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none
    - name: Install Python, GCC and Maven
      shell: bash
      env:
        MAVEN: 3.10.3
      run: |
        mkdir -p "$RUNNER_TEMP/toolchains/bin"
        python=$(< .python-version)
        cd "$RUNNER_TEMP/toolchains"
        micromamba create -y -q -p "$PWD/conda" --override-channels -c conda-forge "python=$python" gcc=16 gxx=16
        ln -s ../conda/bin/python3 bin/
        # The compilers use Debian's headers and libraries instead of conda-forge's.
        for compiler in cc gcc c++ g++; do
          printf '#!/bin/sh\nexec %s --sysroot=/ "$@"\n' "$PWD/conda/bin/$compiler" > "bin/$compiler"
          chmod +x "bin/$compiler"
        done
        curl -fsS "https://repo.maven.apache.org/maven2/org/apache/maven/apache-maven/$MAVEN/apache-maven-$MAVEN-bin.tar.gz" | tar -xz
        ln -s "../apache-maven-$MAVEN/bin/mvn" bin/
        echo "$PWD/bin" >> "$GITHUB_PATH"
