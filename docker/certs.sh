#!/usr/bin/env bash
# Creates the certificates for compose.yaml: docker/certs/ca.crt, and NAME.crt and NAME.key for n1, n2 and n3.
# Only its owner can read a key, so this also sets DUNLIN_USER in docker/.env: the user as whom the nodes run.
# It uses the dunlin in DUNLIN_BIN_DIR or target/release, or else that of the image (DUNLIN_IMAGE, or dunlin:local).
# An argument names another directory for the certificates; set DUNLIN_CERTS to it for Compose.
set -euo pipefail
cd "$(dirname "$0")/.."
mkdir -p "${1:-docker/certs}"
dir=$(cd "${1:-docker/certs}" && pwd)

# In the containers of a rootless engine, the files of this user belong to root.
user=$(id -u)
engine=$(command -v docker || echo podman)
if "$engine" info 2> /dev/null | grep -E '^ *rootless(: true)?$' > /dev/null; then user=0; fi

certs() {
  if [ -n "${DUNLIN_BIN_DIR-}" ] || [ -x target/release/dunlin ]; then
    "${DUNLIN_BIN_DIR:-target/release}/dunlin" certs "$@" --dir "$dir"
  else
    "$engine" run --rm --user "$user" --volume "$dir:/certs" "${DUNLIN_IMAGE:-dunlin:local}" certs "$@" --dir /certs
  fi > /dev/null
}
[ -f "$dir/ca.crt" ] || certs init
for name in n1 n2 n3; do
  [ -f "$dir/$name.crt" ] || certs issue "$name" --san "$name"
done

# The nodes never run as the machine's root: it gives their files to the image's user.
if [ "$(id -u)" = 0 ]; then
  user=65532
  chown "$user" "$dir"/ca.crt "$dir"/n[123].{crt,key}
fi
others=$(grep -sv '^DUNLIN_USER=' docker/.env || true)
printf '%s\n' ${others:+"$others"} "DUNLIN_USER=$user" > docker/.env
echo "certificates are in $dir; no node gets ca.key"
