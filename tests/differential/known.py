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
    lines = [
        line.replace("system.tojson", "system.to_json").replace("system.fromjson", "system.from_json") for line in lines
    ]
    # Java 17 prints some large numbers with more digits than they need.
    return [re.sub(r"\d\.(\d+)E\d+", same_digits, line) for line in lines]


def result(lines):
    """Returns a response without the description of its bind markers."""
    return [line for line in normalized(lines) if not line.startswith("markers ")]


def applied(lines):
    """Returns "true" or "false" for the result of a conditional statement, and None for any other."""
    if any(line.startswith("columns [applied]") for line in lines):
        return "true" if lines[-1].startswith("0x01") else "false"
    return None


def reason_to_skip(step):
    """Returns why Cassandra's rejection of a valid statement is not to be copied, or None."""
    message, cql = step.get("message", ""), " ".join(member["cql"] for member in step.get("batch", [step]))
    if step["expected"] in (["error Server"], ["error ReadFailure"]):
        return "Cassandra reports an internal error"
    if (column := re.match(r"Invalid null value (?:in condition )?for column (\w+)", message)) and re.search(
        column[1] + '"? IN [?:]', cql
    ):
        return "Cassandra takes an empty value in a bound list for null"
    if message.startswith("Invalid null value") and "(null" in cql:
        return "Cassandra takes a tuple that begins with null for null beside a multi-column relation"
    # The generator never binds a key column to unset.
    if message.startswith("Invalid unset value for column") and " IN " in cql:
        return "Cassandra takes an empty value in an IN list for unset"
    return None


def changes_thrice(step, column):
    return any(len(re.findall(f"(?:SET|,) {column}", member["cql"])) >= 3 for member in step.get("batch", [step]))


def differs_only_in_nulls(expected, actual):
    theirs, ours = (" | ".join(lines).split(" | ") for lines in (expected, actual))
    return len(theirs) == len(ours) and all(cell in (other, "null") for cell, other in zip(theirs, ours))


def explain(step, actual, actual_message):
    """Returns why Dunlin's response differs from the one recorded in `step`, or None."""
    expected = step["expected"]
    if result(actual) == step.get("without_indexes"):
        return "an index changes Cassandra's result, and Dunlin returns the one without it"
    if applied(expected) == "false" and re.search(
        "null has no order|index must be at least 0|(null or|is) unset", actual_message
    ):
        return "Cassandra checks the values of a conditional statement only when it uses them"
    if (
        applied(expected) == applied(actual) == "false"
        and "EXISTS" in str(step)
        and differs_only_in_nulls(expected, actual)
    ):
        return "Cassandra shows null for the columns that a condition has not read"
    if applied(expected) == "true" and "overflow in column" in actual_message:
        return "Cassandra lets a sum wrap around"
    is_empty = any(lines and lines[-1].startswith("columns ") for lines in (expected, actual))
    if is_empty and "floor" in step.get("message", "") + actual_message:
        return "only one server evaluates floor() for an empty result"
    if (
        actual_message.startswith("key length must be")
        and "message" not in step
        and re.search(r"WHERE.*token\(", step.get("cql", ""))
    ):
        return "Cassandra accepts an empty partition key that a condition on token() excludes"
    if is_empty and re.search("cannot be paged|Cannot page", step.get("message", "") + actual_message):
        return "only one server rejects a paged ORDER BY with IN that can match nothing"
    if re.search(
        "only whole rows can be deleted by range|from_json|cannot be null or unset|null cannot be added", actual_message
    ) and re.search(r"IN (\(\)|[?:])", str(step)):
        return "Cassandra does not check the rest of a write with an empty IN"
    if (
        (column := re.search(r"out of range for list (\S+)", actual_message))
        and "message" not in step
        and changes_thrice(step, column[1])
    ):
        return "in a new row, Cassandra's list indexes count elements that the same statement has added and removed"
    if (
        expected == ["error FunctionFailure"]
        and not actual_message
        and re.search(" IN .* ORDER BY .* LIMIT", step.get("cql", ""))
    ):
        return "Cassandra evaluates rows beyond the LIMIT when it merges partitions"
    if (
        sorted(expected + actual) == ["error FunctionFailure", "error Invalid"]
        and sum(
            bool(re.search("by zero|duration (must|for a date)|cannot be converted", text))
            for text in (step["message"], actual_message)
        )
        == 1
    ):
        return "a statement has two errors, and the servers report different ones"
    return None
