"""The modules and subpackages depend on each other in one direction, and load no optional library."""

import ast
import subprocess
import sys
from graphlib import TopologicalSorter
from importlib.util import resolve_name
from pathlib import Path

import atoll

PACKAGE = Path(atoll.__file__).parent
MODULES = {
    ".".join(path.relative_to(PACKAGE.parent).with_suffix("").parts): path
    for path in PACKAGE.rglob("*.py")
    if path.name != "__init__.py"
}
OPTIONAL = {
    "atoll._kernel",
    "deltalake",
    "duckdb",
    "pandas",
    "polars",
    "pyarrow",
    "pyspark",
    "pytest",
    "tqdm",
}


def list_imports(module):
    """Includes the imports inside functions, and those that only the type checker sees."""
    names = set()
    for node in ast.walk(ast.parse(MODULES[module].read_text())):
        if isinstance(node, ast.ImportFrom):
            source = resolve_name("." * node.level + (node.module or ""), module.rpartition(".")[0])
            names |= {source, *(f"{source}.{alias.name}" for alias in node.names)}
    return names & MODULES.keys()


def test_modules_and_subpackages_have_no_import_cycle():
    modules = {module: list_imports(module) for module in MODULES}
    subpackages = {}
    for module, imported in modules.items():
        own = module.split(".")[1]
        subpackages.setdefault(own, set()).update({name.split(".")[1] for name in imported} - {own})
    assert "_rpc" in subpackages["_client"]
    for graph in modules, subpackages:
        # A cycle raises an error that lists its members.
        TopologicalSorter(graph).prepare()


def test_import_loads_no_optional_library():
    code = "import atoll, sys; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    assert OPTIONAL.isdisjoint(loaded)
