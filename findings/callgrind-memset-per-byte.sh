#!/usr/bin/env bash
# valgrind 3.19.0-1 (Debian 12), with glibc 2.36 on x86-64
#
# Expected: callgrind's count of instructions grows evenly with the work, so that clearing twice as many bytes counts
#   about twice as much.
# What happens: above 2,048 bytes, glibc's memset is one `rep stosb`, and callgrind counts that instruction once for
#   each byte. Clearing 2,000 bytes counts about 130 instructions, and clearing 4,000 bytes about 4,000.
# Why it matters: a commit log that pads its writes to whole blocks, or fills its files with zeros in advance, looks far
#   more expensive in a count of instructions than it is in time. A round in which the file grows is an outlier.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get download -qq valgrind=1:3.19.0-1 2>apt || { cat apt; echo "could not get the package"; exit 2; }
dpkg -x valgrind_*.deb .

cat > clear.c <<'C'
#include <stdlib.h>
#include <string.h>

static char block[8192];

__attribute__((noinline)) void clear(size_t bytes) { memset(block, 0, bytes); }

int main(int count, char **arguments) {
    clear(strtoul(arguments[1], NULL, 10));
    return block[0];
}
C
# Symbols are resolved at the start, so that the dynamic linker is not counted.
cc -O1 -fno-builtin -Wl,-z,now -o clear clear.c || { echo "could not build the program"; exit 2; }

instructions() {
  VALGRIND_LIB="$dir/usr/libexec/valgrind" usr/bin/valgrind.bin --tool=callgrind --toggle-collect=clear \
    --callgrind-out-file=profile ./clear "$1" 2>log
  sed -n 's/^totals: //p' profile
}
small=$(instructions 2000)
large=$(instructions 4000)
echo "clearing 2,000 bytes counts $small instructions, and clearing 4,000 bytes $large"
if [ "$small" -gt 300 ] || [ "$large" -lt 4000 ]; then
  echo "CHANGED: expected at most 300, and then 4,000 or more"
  exit 1
fi
echo "as stated"
