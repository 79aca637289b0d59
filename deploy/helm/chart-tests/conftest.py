"""The option for the long tests."""

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--full", action="store_true", help="also run the chart on a real control plane")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    long_tests = [item for item in items if item.get_closest_marker("long")]
    if not config.getoption("--full"):
        config.hook.pytest_deselected(items=long_tests)
        items[:] = [item for item in items if item not in long_tests]
