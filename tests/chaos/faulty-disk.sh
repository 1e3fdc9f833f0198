#!/bin/sh
# Injects a fault into the calls with which a running process waits for its disk, until this script is terminated.
# The chaos test and `cargo xtask bench failures` use it.
#
# Usage: faulty-disk.sh PID INJECTION TRACE
#
# INJECTION applies to syncs, and has the syntax of strace, such as `delay_enter=100ms` or `error=EIO`. Or it is `hang`,
# which holds syncs and blocking reads. Each affected call is written to the file TRACE when it begins.
set -eu

# With direct I/O, a commit of Dunlin is one `pwritev2` with RWF_DSYNC. Cassandra may map its commit log.
calls=fsync,fdatasync,pwritev2,msync
injection=$2
if [ "$injection" = hang ]; then
    calls=$calls,pread64
    injection=delay_enter=1000s
fi

exec strace -fqq -p "$1" -o "$3" -e signal=none -e "trace=$calls" -e "inject=$calls:$injection"
