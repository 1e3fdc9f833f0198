"""A preprocessor for mdbook: generates the configuration reference."""

import json
import re
import sys
from pathlib import Path

TYPES = {
    "String": "text",
    "PathBuf": "path",
    "Size": "size",
    "Vec<String>": "list",
    "Vec<AuditCategory>": "list",
    "bool": "boolean",
    "f64": "number",
}


def prose(comment):
    return " ".join(line.lstrip(" /#") for line in comment.splitlines()).replace("|", "\\|")


def configuration():
    """Takes keys, types and descriptions from the structs, and defaults from conf/dunlin.toml (a test keeps them in
    sync)."""
    code = "".join(file.read_text() for file in Path("crates/node/node/src/config").rglob("*.rs"))
    for section, example in re.findall(
        r"^\[(\w+)\]\n(.*?)(?=^\[|\Z)", Path("conf/dunlin.toml").read_text(), re.M | re.S
    ):
        struct = re.search(rf"pub {section}: (\w+Section),", code)[1]
        fields = re.search(rf"^( *)pub struct {struct} \{{\n(.*?)^\1\}}", code, re.M | re.S)[2]
        yield f"\n## `[{section}]`\n\n| key | type | default | meaning |\n|---|---|---|---|"
        for meaning, key, kind in re.findall(r"((?: +///.*\n)+)(?: +#.*\n)* +pub (\w+): ([\w<>]+)", fields):
            advice, default, shared = re.search(rf"((?:^#.*\n)*)^{key} = (.*)\n(\w?)", example, re.M).groups()
            kind = "integer" if re.fullmatch(r"u(\d+|size)", kind) else TYPES.get(kind, "choice")
            # Prefer the comment in conf/dunlin.toml if it is longer and describes only this key.
            meaning = advice if len(prose(advice)) > len(prose(meaning)) and not shared else meaning
            yield f"| `{key}` | {kind} | `{default}` | {prose(meaning)} |"


def process(items):
    for chapter in (item["Chapter"] for item in items if "Chapter" in item):
        text = re.sub("<!-- configuration -->", lambda _: "\n".join(configuration()), chapter["content"])
        chapter["content"] = text.replace("../conf/", "conf/")
        process(chapter["sub_items"])


if sys.argv[1:2] != ["supports"]:
    _, book = json.load(sys.stdin)
    process(book["items"])
    json.dump(book, sys.stdout)
