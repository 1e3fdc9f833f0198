#!/usr/bin/env bash
# cqlsh 6.2.2 (PyPI, with cassandra-driver 3.30.1)
#
# Expected: COPY FROM reads a valid CQL timestamp as the server would, or rejects it.
# What happens: only cqlsh's own export format is read correctly. With a `T` between date and time, the time is
#   dropped. Without a fraction of a second, the offset is added instead of subtracted. There is no warning.
# Why it matters: a tool that exports ISO 8601 timestamps for cqlsh loses their time of day.
#
# The script calls the converter of COPY FROM with the default format, so it needs no server.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$dir/lib" cqlsh==6.2.2 wcwidth==0.9.6 \
  cassandra-driver==3.30.1 geomet==1.1.0 click==8.5.1 Deprecated==1.3.1 wrapt==2.5.2 2>"$dir/pip" \
  || { cat "$dir/pip"; echo "could not install the packages"; exit 2; }

TZ=UTC PYTHONPATH="$dir/lib" python3 - <<'PY'
import sys
import time

from cassandra.cqltypes import DateType
from cqlshlib.copyutil import ImportConversion
from cqlshlib.formatting import DEFAULT_TIMESTAMP_FORMAT

importer = object.__new__(ImportConversion)
importer.date_time_format, importer.thousands_sep, importer.decimal_sep = DEFAULT_TIMESTAMP_FORMAT, "", "."
convert = importer._get_converter(DateType)
# All three are 10:00 UTC.
for text, stated in [("2026-12-24 12:00:00.000+0200", 10), ("2026-12-24T10:00:00.000Z", 0), ("2026-12-24 12:00:00+0200", 14)]:
    hour = time.gmtime(convert(text) / 1000).tm_hour
    print(f"{text} is imported as {hour:02}:00 UTC")
    if hour != stated:
        sys.exit(f"CHANGED: expected {stated:02}:00")
PY
echo "as stated"
