"""Makes more of the requests that schemathesis generates reach a table."""

import schemathesis
from hypothesis import strategies

# A generated context or token is never valid, and the others apply only in some combinations.
RARELY_ACCEPTED = {
    "headers": ["Dunlin-Context", "If-Match", "Last-Event-ID"],
    "query": ["page", "since", "serial_consistency", "prefix", "limit"],
}


@schemathesis.hook
def flatmap_case(context, case):
    """Removes those parameters from about half of the valid requests."""

    def simplified(is_unchanged):
        if case.meta.generation.mode.is_positive and not is_unchanged:
            for location, names in RARELY_ACCEPTED.items():
                for name in names:
                    getattr(case, location).pop(name, None)
        return case

    return strategies.booleans().map(simplified)
