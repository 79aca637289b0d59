"""`python -m atoll skew SERVICE`: the skew report."""

from __future__ import annotations

import argparse
import sys
from datetime import datetime

from .._client.sync_client import Client
from .._display import format_count
from ..errors import Error

SUMMARY = "report a service's training-serving skew and drift; exits with status 1 if a limit is exceeded"


def _parse_since(text: str) -> str | datetime:
    return datetime.fromisoformat(text.replace("Z", "+00:00")) if "-" in text else text


def add_arguments(skew: argparse.ArgumentParser) -> None:
    skew.add_argument("service", help="the feature service, which must log its lookups")
    skew.add_argument("--project", required=True, help="the project that contains the service")
    skew.add_argument("--gateway", help="the gateway's HOST:PORT (default: $ATOLL_GATEWAY)")
    skew.add_argument(
        "--since",
        default="1d",
        type=_parse_since,
        help="the period to check: a duration such as 7d, or a start time with a time zone (default: 1d)",
    )
    skew.add_argument(
        "--baseline",
        help="the length of the preceding period to measure drift against (default: same as --since)",
    )
    skew.add_argument(
        "--max-unexplained",
        type=int,
        default=0,
        metavar="COUNT",
        help="fail if more differences than this are unexplained (default: 0)",
    )
    skew.add_argument(
        "--max-drift",
        type=float,
        metavar="INDEX",
        help="fail if a feature's population stability index exceeds this, such as 0.25 (default: no limit)",
    )
    skew.add_argument("--html", metavar="FILE", help="also write an HTML report with plots to this file")


def run(options: argparse.Namespace) -> int:
    """Returns the exit status: 1 beyond a bound, and 2 if there is no report."""
    try:
        with Client(options.gateway, project=options.project) as client:
            report = client.skew_report(options.service, since=options.since, baseline=options.baseline)
        print(report)
        if options.html:
            report.to_html(options.html)
    except (Error, OSError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    problems = [f"found {format_count(report.unexplained, 'unexplained difference')}"] * (
        report.unexplained > options.max_unexplained
    )
    for name, count in report.not_compared.items():
        skipped = f"{format_count(count, 'value')} of {name}"
        print(f"warning: could not compare {skipped}, because the log lacks an input", file=sys.stderr)
    if options.max_drift is not None:
        if None in report.drift.values():
            print(
                "warning: the drift is not checked, because no lookups were logged in the baseline period",
                file=sys.stderr,
            )
        drifted = {name: index for name, index in report.drift.items() if (index or 0) > options.max_drift}
        problems += [
            f"{name} has drifted by {index:.3f} (population stability index), which exceeds --max-drift"
            for name, index in drifted.items()
        ]
    for problem in problems:
        print(f"error: {problem}", file=sys.stderr)
    return int(bool(problems))
