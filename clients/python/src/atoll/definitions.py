"""Classes for writing definitions in Python instead of YAML, so that your editor can check them.

The arguments match the settings in definition files, which `docs/reference/definitions.md` describes. Passing
None is the same as omitting a setting. The server validates the values when you plan or apply them.
"""

from __future__ import annotations

import enum
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, fields, is_dataclass, replace
from datetime import date, timedelta
from typing import TYPE_CHECKING, Any, Literal

from ._display import describe_service, describe_stream, describe_view
from .errors import InvalidArgument

if TYPE_CHECKING:
    import pyarrow

# A text such as "30d", or "none" for no limit.
Duration = str | timedelta
Scalar = bool | int | float | str
# What a field is compared with: one value, any of several values, or null.
Operand = Scalar | Sequence[Scalar] | None
Condition = Operand | Mapping[Literal["=", "!=", "<", "<=", ">", ">="], Operand]


class _Null(enum.Enum):
    NULL = None


# The `null` of a file, which removes a default or a source.
NULL = _Null.NULL


@dataclass(frozen=True)
class Key:
    """A join key: a column that identifies an entity, such as `customer_id`."""

    name: str
    type: Literal["bool", "int32", "int64", "string", "bytes", "timestamp"]


@dataclass(frozen=True, kw_only=True)
class _Described:
    description: str | None = None
    owner: str | None = None
    tags: Sequence[str] | None = None


@dataclass(frozen=True)
class Entity(_Described):
    """A kind of object that features describe, such as a customer."""

    name: str
    keys: Sequence[Key]
    copies: Literal["sharded", "every_node"] | None = None
    shard_by: Sequence[str] | None = None
    part_of: str | None = None


@dataclass(frozen=True)
class Checks:
    """What the values of a feature, or of a stream's field, must be like.

    A replacement or a stream's load that fails the checks is refused. Other writes only count their
    violations, unless you set `on_violation="reject"`. `Checks()` removes all checks.
    """

    min: float | None = None
    max: float | None = None
    allowed: Sequence[str] | Sequence[int] | None = None
    finite: bool | None = None
    max_null_share: float | None = None
    on_violation: Literal["count", "reject"] | None = None


@dataclass(frozen=True)
class Feature:
    """One feature in a view.

    In a feature view, give each feature a `type`, such as `int64`, `list<string>` or `vector<float32, 64>`.
    In an aggregate view, Atoll derives the type, and you set either `aggregate` and `window`, or `ratio`.

    `where` selects the events to aggregate, as in `{"action": "click", "dwell": {">=": 30}}`. Inside `where`,
    None stands for null, so `{"coupon": {"!=": None}}` selects the events that have a coupon.
    """

    name: str
    type: str | None = None
    default: Scalar | Sequence[Scalar] | _Null | None = None
    default_for_null: bool | None = None
    combine: Literal["latest", "sum", "min", "max"] | None = None
    deprecated: bool | None = None
    renamed_from: str | Sequence[str] | None = None
    description: str | None = None
    categories: Sequence[str] | None = None
    aggregate: (
        Literal[
            "count",
            "sum",
            "avg",
            "min",
            "max",
            "last",
            "last_n",
            "count_distinct",
            "last_distinct",
            "stddev",
            "percentile",
        ]
        | None
    ) = None
    of: str | None = None
    window: Duration | None = None
    where: Mapping[str, Condition] | None = None
    n: int | None = None
    ratio: tuple[str, str] | None = None
    p: float | None = None
    half_life: Duration | None = None
    checks: Checks | None = None


@dataclass(frozen=True)
class EventField:
    """A field that events can carry, such as an order's amount.

    In a stream, a field can have an `expression` instead of a `type`, such as "quantity * price", or a
    `lookup`, such as "article:department". Atoll then supplies its values, so writers do not send it.
    """

    name: str
    type: Literal["bool", "int32", "int64", "float32", "float64", "string", "bytes", "timestamp"] | None = (
        None
    )
    field: str | None = None
    erase_with: str | Entity | None = None
    checks: Checks | None = None
    expression: str | None = None
    keys: Mapping[str, str] | None = None
    lookup: str | None = None


@dataclass(frozen=True)
class Events:
    """Declares events inside one aggregate view. Use a `Stream` to feed several views."""

    fields: Sequence[EventField] | None = None
    sources: Sequence[str | Source] | None = None
    keys: Mapping[str, str] | None = None
    event_time: EventTime | None = None
    since: str | None = None


@dataclass(frozen=True)
class RequestFeature:
    """A feature whose value you pass with each lookup, and with each training example.

    Its `type` is a scalar type such as `int64`, or a vector type such as `vector<float32, 64>`.
    """

    name: str
    type: str
    categories: Sequence[str] | None = None


@dataclass(frozen=True)
class ComputedFeature:
    """A feature that a service computes in each lookup, and for each training example.

    Args:
        name: The name of the feature. Its column is `computed:NAME`.
        expression: How the value is computed, such as "cosine(profile:embedding, content:embedding)".
            `docs/reference/definitions.md` describes the language.
        default: The value that is served if the result is null.
        categories: The expected values of a string, which a matrix replaces by their indexes.
        description: A description for people.
    """

    name: str
    expression: str
    default: Scalar | None = None
    categories: Sequence[str] | None = None
    description: str | None = None


@dataclass(frozen=True)
class EventTime:
    """Names the field that contains a record's event time, and the unit if that field is a number."""

    field: str
    unit: Literal["s", "ms", "us", "ns"] | None = None


@dataclass(frozen=True)
class Source:
    """A Kafka topic that feeds views."""

    name: str
    topic: str
    format: (
        Literal["auto", "json", "avro", "protobuf", "debezium", "hopsworks", "long", "double", "string"]
        | None
    ) = None
    key_format: (
        Literal["auto", "json", "string", "long", "integer", "avro", "protobuf", "kafka_streams_window"]
        | None
    ) = None
    schema: str | None = None
    key_schema: str | None = None
    registry: str | None = None
    brokers: str | None = None
    region: str | None = None
    start: str | None = None
    time_zone: str | None = None
    dead_letter_topic: str | None = None


@dataclass(frozen=True)
class Batch:
    """A query in a warehouse, from which `Client.sync` fills a view or a stream.

    With `every`, the query selects one period, as in `WHERE day >= $start AND day < $end`. Without it, each
    sync replaces all rows of the view. `query` can also be the path of a .sql file.
    """

    connection: str
    query: str
    event_time: str | None = None
    start: str | date | None = None
    every: Duration | None = None
    ready_after: Duration | None = None


@dataclass(frozen=True)
class Stream(_Described):
    """Events that you write once for any number of views. The fields include the views' join keys."""

    name: str
    fields: Sequence[EventField]
    sources: Sequence[str | Source] | None = None
    event_time: EventTime | None = None
    history: Duration | None = None
    regions: Literal["all"] | Sequence[str] | None = None
    event_id: str | None = None
    max_late: Duration | None = None
    freshness: Duration | None = None
    batch: Batch | None = None

    def _repr_html_(self) -> str:
        return describe_stream(_to_content(self))._repr_html_()


@dataclass(frozen=True)
class ViewSource:
    """Connects a view to a Kafka source, and maps the records' fields to join keys and features."""

    source: str | Source
    keys: Mapping[str, str] | None = None
    features: Mapping[str, str] | None = None
    event_time: EventTime | None = None
    where: Mapping[str, str | int | bool | Sequence[str | int | bool]] | None = None
    missing: Literal["keep", "null"] | None = None
    nulls: Literal["value", "absent"] | None = None
    tombstones: Literal["delete", "ignore"] | None = None


@dataclass(frozen=True)
class View(_Described):
    """A group of features that are written together, or computed from the same events.

    Pass `entity=None` for a view with a single row that applies to everybody. The argument `from_` stands for
    the YAML setting `from`, which is a reserved word in Python. In a view of a stream, `keys` takes join keys
    from fields with other names, as in `{"customer_id": "seller_id"}`.
    """

    name: str
    entity: str | Entity | None
    features: Sequence[Feature]
    version: int | None = None
    ttl: Duration | None = None
    history: Duration | None = None
    freshness: Duration | None = None
    max_late: Duration | None = None
    purge_after: Duration | None = None
    order_by: Literal["event_time", "write_time"] | None = None
    regions: Literal["all"] | Sequence[str] | None = None
    remote_reads: Literal["refuse", "fetch", "cache"] | None = None
    from_: ViewSource | _Null | None = None
    events: Events | None = None
    stream: str | Stream | None = None
    keys: Mapping[str, str] | None = None
    batch: Batch | None = None

    def _repr_html_(self) -> str:
        return describe_view(_to_content(self))._repr_html_()

    @classmethod
    def from_frame(cls, name: str, entity: Entity, frame: Any, *, without: Collection[str] = ()) -> View:
        """Derives a view from a DataFrame, with one feature for each column that is not a join key.

        `from_frame` requires pyarrow. To add settings to the returned view, use `dataclasses.replace(view,
        ttl="30d")`.

        Args:
            name: The name of the view.
            entity: The entity that the features describe. The frame must contain its join keys.
            frame: A pandas or polars DataFrame, or an Arrow table. A list column becomes a vector only if its
                type has a fixed size.
            without: Other columns that should not become features, such as the event time.

        Raises:
            InvalidArgument: A join key or a column in `without` is missing, or a column's type has no
                matching feature type.
        """
        import pyarrow as pa

        is_pandas = type(frame).__module__.startswith("pandas")
        columns = list(frame.columns if is_pandas else pa.table(frame).column_names)
        others = [key.name for key in entity.keys] + ([without] if isinstance(without, str) else [*without])
        if missing := [column for column in others if column not in columns]:
            raise InvalidArgument(
                f"the frame has no column {missing[0]}; its columns are {columns}", argument="frame"
            )
        names = [column for column in columns if column not in others]
        schema = pa.Schema.from_pandas(frame[names]) if is_pandas else pa.table(frame).schema
        return cls(name, entity, [_to_feature(schema.field(str(column))) for column in names])


@dataclass(frozen=True)
class Role:
    """Lets a service read a view under another name, for example once as buyer and once as seller.

    Args:
        features: The features to read, such as "view:*".
        as_: The name of the role, such as "seller".
        keys: Maps the view's join keys to the names that lookups use, such as `{"user_id": "seller_id"}`.
            A key can also come from a feature that the service reads, as in `{"user_id": "item:seller_id"}`.
    """

    features: str
    as_: str
    keys: Mapping[str, str] | None = None


@dataclass(frozen=True)
class Service(_Described):
    """A feature service: the ordered list of features that one model reads.

    Each item in a service's `features` is a `Role`, or a string such as "view:feature" or "view:*".
    `inputs` has the same form. Expressions and keys can read the inputs, but lookups do not return them. To
    hide a request feature, list it in `inputs` as "request:NAME".
    """

    name: str
    features: Sequence[str | Role] = ()
    add_columns: bool | None = None
    log: str | None = None
    request: Sequence[RequestFeature] | None = None
    inputs: Sequence[str | Role] | None = None
    computed: Sequence[ComputedFeature] | None = None

    def _repr_html_(self) -> str:
        return describe_service(_to_content(self), [])._repr_html_()


@dataclass(frozen=True, kw_only=True)
class Project:
    """A set of definitions that you can pass to `Client.plan` and `Client.apply` instead of files.

    Examples:
        >>> from atoll.definitions import Entity, Feature, Key, Project, View
        >>> store = Entity("store", [Key("store_id", "int64")])
        >>> visits = View("store_visits", store, [Feature("visitors", "int64", default=0)], ttl="7d")
        >>> applied = client.apply(Project(entities=[store], views=[visits]))
    """

    entities: Sequence[Entity] | None = None
    sources: Sequence[Source] | None = None
    streams: Sequence[Stream] | None = None
    views: Sequence[View] | None = None
    services: Sequence[Service] | None = None

    def to_dict(self) -> dict[str, Any]:
        """Returns the definitions as a dict in the format of a YAML definition file."""
        return _to_content(self)


def _to_content(value: Any) -> Any:
    if isinstance(value, (list, tuple)):
        return [_to_content(item) for item in value]
    if isinstance(value, Mapping):
        return {name: _to_content(item) for name, item in value.items()}
    if isinstance(value, (Events, Stream)) and value.sources:
        value = replace(value, sources=[it.name if isinstance(it, Source) else it for it in value.sources])
    if not is_dataclass(value):
        return None if value is NULL else value
    content = {field.name.rstrip("_"): getattr(value, field.name) for field in fields(value)}
    # These fields refer to a definition that the project lists itself.
    return {
        name: item.name if isinstance(item, (Entity, Source, Stream)) else _to_content(item)
        for name, item in content.items()
        if item is not None
    }


def _to_feature(column: pyarrow.Field) -> Feature:
    import pyarrow as pa

    kind = column.type
    if pa.types.is_fixed_size_list(kind) and kind.value_type in (pa.float16(), pa.float32(), pa.int8()):
        element = "int8" if kind.value_type == pa.int8() else f"float{kind.value_type.bit_width}"
        return Feature(column.name, f"vector<{element}, {kind.list_size}>")
    is_list = pa.types.is_list(kind) or pa.types.is_large_list(kind) or pa.types.is_fixed_size_list(kind)
    element = _to_scalar_type(kind.value_type if is_list else kind)
    if element is None:
        raise InvalidArgument(
            f"column {column.name} has type {kind}, which matches no feature type; cast the column, or list"
            " it in `without`",
            argument="frame",
        )
    return Feature(column.name, f"list<{element}>" if is_list else element)


def _to_scalar_type(kind: pyarrow.DataType) -> str | None:
    import pyarrow as pa

    if pa.types.is_dictionary(kind):
        return _to_scalar_type(kind.value_type)
    if pa.types.is_timestamp(kind):
        return "timestamp"
    types = {
        "bool": [pa.bool_()],
        "int32": [pa.int8(), pa.int16(), pa.int32(), pa.uint8(), pa.uint16()],
        "int64": [pa.int64(), pa.uint32()],
        "float32": [pa.float16(), pa.float32()],
        "float64": [pa.float64()],
        "string": [pa.string(), pa.large_string(), pa.string_view()],
        "bytes": [pa.binary(), pa.large_binary(), pa.binary_view()],
    }
    return next((name for name, kinds in types.items() if kind in kinds), None)
