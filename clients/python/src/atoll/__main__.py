"""`python -m atoll`: the commands for scheduled jobs."""

from __future__ import annotations

import argparse
import re
import sys

from ._commands import skew, sync


def main(arguments: list[str] | None = None) -> int:
    """Returns the exit status."""
    parser = argparse.ArgumentParser(prog="python -m atoll")
    commands = parser.add_subparsers(required=True, metavar="COMMAND")
    for name, module in {"skew": skew, "sync": sync}.items():
        command = commands.add_parser(name, help=module.SUMMARY, description=module.SUMMARY)
        module.add_arguments(command)
        command.set_defaults(run=module.run)
    options, unknown = parser.parse_known_args(arguments)
    if unknown:
        # The rest of such an argument can be a URI with a password.
        names = (re.sub("[=:].*", "…", argument, flags=re.DOTALL) for argument in unknown)
        parser.error(f"unrecognized arguments: {' '.join(names)}")
    return options.run(options)


if __name__ == "__main__":
    sys.exit(main())
