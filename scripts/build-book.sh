#!/usr/bin/env bash
# The documents as a book with search: target/book/index.html. Needs mdbook 0.5 and Python 3.
set -euo pipefail
cd "$(dirname "$0")/.."
command -v mdbook > /dev/null || { echo "this needs mdbook: cargo install mdbook" >&2; exit 1; }
mdbook build
# Pages link to these files.
cp -r conf target/book/
