"""Tests the Helm chart in conf/kubernetes. `cargo xtask nightly --only helm` runs it.

    python3 -m tests.helm.run PART...     `chart`, `nodes` or `releases`; see the file of that name

DUNLIN_BIN_DIR names the directory of `dunlin` and `nodetool`. `. .ci/install nightly` installs the other tools.
"""

import importlib
import os
import shutil
import sys
import tempfile
from pathlib import Path

os.environ["PATH"] = f"{Path(os.environ['DUNLIN_BIN_DIR']).resolve()}:{os.environ['PATH']}"
for part in sys.argv[1:] or sys.exit(__doc__):
    directory = Path(tempfile.mkdtemp(prefix="dunlin-helm."))
    print(f"{part}: a failure leaves its files in {directory}", flush=True)
    importlib.import_module(f"tests.helm.{part}").check(directory)
    shutil.rmtree(directory)
    print(f"{part}: passed", flush=True)
