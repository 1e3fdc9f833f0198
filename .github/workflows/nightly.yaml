name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      seeds:
        description: Number of seeds to simulate
        default: "10000"

permissions:
  contents: read

jobs:
  nightly:
    name: ${{ matrix.steps }}
    runs-on: ubuntu-latest
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        steps: [advisories, "workflows,package,workspaces,macos", "clients,openapi,sqlite", "book,demo", "upgrade,chaos", old-format, chaos-large, "containers,chaos-containers", size, helm, hostile, cost, differential, slow-tests, "determinism,planted", simulation, simulation-shipped, "simulation-paxos,simulation-watch", simulation-indexes, simulation-availability, simulation-topology, simulation-places, simulation-merging]
    # Debian with the current stable Rust. Fault injection creates namespaces and mounts, which needs privileges.
    # The memory limits of the size step need the host's control groups.
    container:
      image: rust:bookworm
      options: --privileged --init --cgroupns=host
    steps:
      - uses: actions/checkout@v7
        with:
          # The steps upgrade and old-format build earlier commits.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$PWD"
      - uses: ./.github/actions/toolchains
      - name: Run
        shell: bash
        env:
          STEPS: ${{ matrix.steps }}
          SEEDS: ${{ inputs.seeds || '10000' }}
        run: |
          . .ci/install nightly
          cargo xtask nightly --only "$STEPS" --seeds "$SEEDS"
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: reports-${{ strategy.job-index }}
          path: |
            target/nightly
            target/differential
          if-no-files-found: ignore

  fuzz:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - run: rustup update stable
      - run: cargo xtask fuzz --seconds 60
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: fuzz-artifacts
          path: tests/fuzz/artifacts

  # The steps above use Podman. This job tests the image with Docker, and with static binaries.
  image:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
      - run: rustup update stable
      - name: Build the static binaries
        run: |
          binaries=$(cargo xtask package static)
          echo "DUNLIN_BIN_DIR=$binaries" >> "$GITHUB_ENV"
      - run: docker/test.sh

  kubernetes:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - run: rustup update stable
      # This version of kind runs Kubernetes 1.35.
      - uses: mamba-org/setup-micromamba@v3
        with:
          environment-name: kubernetes
          create-args: kubernetes-kind=0.31.0 kubernetes-helm=4.2.0 kubernetes-client=1.34.3 age
      - run: tests/helm/kind.sh
        shell: bash -el {0}
