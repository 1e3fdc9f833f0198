"""Deliberate differences that the generator does not avoid. The totals of a run show how often each rule was used."""

import re
import struct


def same_digits(match):
    number = float(match[0])
    is_float = len(match[1]) <= 8 and abs(number) < 1e38
    return repr(struct.unpack("f", struct.pack("f", number))[0] if is_float else number) + " (E notation)"


def normalized(lines):
    """Removes what depends on Cassandra's history or its Java version."""
    # A JSON function is named by the spelling that the node saw first, whichever the statement uses.
    lines = [line.replace("system.tojson", "system.to_json").replace("system.fromjson", "system.from_json") for line in lines]
    # Java 17 prints some large numbers with more digits than they need.
    return [re.sub(r"\d\.(\d+)E\d+", same_digits, line) for line in lines]


def reason_to_skip(step):
    """Returns why Cassandra's rejection of a valid statement is not to be copied, or None."""
    message, cql = step.get("message", ""), " ".join(member["cql"] for member in step.get("batch", [step]))
    if step["expected"] in (["error Server"], ["error ReadFailure"]):
        return "Cassandra reports an internal error"
    if (column := re.match(r"Invalid null value (?:in condition )?for column (\w+)", message)) and re.search(column[1] + '"? IN [?:]', cql):
        return "Cassandra takes an empty value in a bound list for null"
    # The generator never binds a key column to unset.
    if message.startswith("Invalid unset value for column") and " IN " in cql:
        return "Cassandra takes an empty value in an IN list for unset"
    return None


def explain(step, actual, actual_message):
    """Returns why Dunlin's response differs from the one recorded in `step`, or None."""
    expected = step["expected"]
    is_empty = any(lines and lines[-1].startswith("columns ") for lines in (expected, actual))
    if is_empty and "floor" in step.get("message", "") + actual_message:
        return "only one server evaluates floor() for an empty result"
    if actual_message.startswith("key length must be") and "message" not in step and re.search(r"WHERE.*token\(", step.get("cql", "")):
        return "Cassandra accepts an empty partition key that a condition on token() excludes"
    if is_empty and re.search("cannot be paged|Cannot page", step.get("message", "") + actual_message):
        return "only one server rejects a paged ORDER BY with IN that can match nothing"
    if re.search("only whole rows can be deleted by range|from_json", actual_message) and re.search(r"IN (\(\)|[?:])", str(step)):
        return "Cassandra does not check the rest of a write with an empty IN"
    if expected == ["error FunctionFailure"] and not actual_message and re.search(" IN .* ORDER BY .* LIMIT", step.get("cql", "")):
        return "Cassandra evaluates rows beyond the LIMIT when it merges partitions"
    if sorted(expected + actual) == ["error FunctionFailure", "error Invalid"] and \
            sum(bool(re.search("by zero|duration (must|for a date)|cannot be converted", text)) for text in (step["message"], actual_message)) == 1:
        return "a statement has two errors, and the servers report different ones"
    return None
