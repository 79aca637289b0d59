from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Type(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    TYPE_UNSPECIFIED: _ClassVar[Type]
    TYPE_BOOL: _ClassVar[Type]
    TYPE_INT32: _ClassVar[Type]
    TYPE_INT64: _ClassVar[Type]
    TYPE_FLOAT32: _ClassVar[Type]
    TYPE_FLOAT64: _ClassVar[Type]
    TYPE_STRING: _ClassVar[Type]
    TYPE_BYTES: _ClassVar[Type]
    TYPE_TIMESTAMP: _ClassVar[Type]
    TYPE_FLOAT16: _ClassVar[Type]
    TYPE_INT8: _ClassVar[Type]

class ValueStatus(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    VALUE_STATUS_UNSPECIFIED: _ClassVar[ValueStatus]
    PRESENT: _ClassVar[ValueStatus]
    NULL_VALUE: _ClassVar[ValueStatus]
    NOT_FOUND: _ClassVar[ValueStatus]
    OUTSIDE_MAX_AGE: _ClassVar[ValueStatus]
    UNAVAILABLE: _ClassVar[ValueStatus]

class MatrixType(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    NO_MATRIX: _ClassVar[MatrixType]
    FLOAT32: _ClassVar[MatrixType]
    FLOAT64: _ClassVar[MatrixType]

class OnStale(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    FAIL: _ClassVar[OnStale]
    SERVE: _ClassVar[OnStale]

class OnUnavailable(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ON_UNAVAILABLE_FAIL: _ClassVar[OnUnavailable]
    ON_UNAVAILABLE_SERVE: _ClassVar[OnUnavailable]

class Ack(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    REGION: _ClassVar[Ack]
    ONE_OTHER: _ClassVar[Ack]
    ALL: _ClassVar[Ack]

class ChangeAction(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    CHANGE_ACTION_UNSPECIFIED: _ClassVar[ChangeAction]
    CREATE: _ClassVar[ChangeAction]
    ALTER: _ClassVar[ChangeAction]
    DEPRECATE: _ClassVar[ChangeAction]
    REMOVE: _ClassVar[ChangeAction]

class PlanOperation(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    PLAN_OPERATION_UNSPECIFIED: _ClassVar[PlanOperation]
    PLAN_OPERATION_LATEST: _ClassVar[PlanOperation]
    PLAN_OPERATION_SUM_OF_REGIONS: _ClassVar[PlanOperation]
    PLAN_OPERATION_MIN_OF_REGIONS: _ClassVar[PlanOperation]
    PLAN_OPERATION_MAX_OF_REGIONS: _ClassVar[PlanOperation]
    PLAN_OPERATION_COUNT: _ClassVar[PlanOperation]
    PLAN_OPERATION_INTEGER_SUM: _ClassVar[PlanOperation]
    PLAN_OPERATION_FLOAT_SUM: _ClassVar[PlanOperation]
    PLAN_OPERATION_MIN: _ClassVar[PlanOperation]
    PLAN_OPERATION_MAX: _ClassVar[PlanOperation]
    PLAN_OPERATION_LAST_N: _ClassVar[PlanOperation]
    PLAN_OPERATION_DIVIDE: _ClassVar[PlanOperation]
    PLAN_OPERATION_COUNT_DISTINCT: _ClassVar[PlanOperation]
    PLAN_OPERATION_LAST_DISTINCT: _ClassVar[PlanOperation]
    PLAN_OPERATION_PERCENTILE: _ClassVar[PlanOperation]
    PLAN_OPERATION_SUM_OF_SQUARES: _ClassVar[PlanOperation]
    PLAN_OPERATION_STANDARD_DEVIATION: _ClassVar[PlanOperation]
    PLAN_OPERATION_DECAYED_COUNT: _ClassVar[PlanOperation]
    PLAN_OPERATION_DECAYED_SUM: _ClassVar[PlanOperation]
    PLAN_OPERATION_LAST: _ClassVar[PlanOperation]

class EventComparison(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    EVENT_COMPARISON_UNSPECIFIED: _ClassVar[EventComparison]
    EVENT_COMPARISON_NONE_OF: _ClassVar[EventComparison]
    EVENT_COMPARISON_LESS: _ClassVar[EventComparison]
    EVENT_COMPARISON_LESS_OR_EQUAL: _ClassVar[EventComparison]
    EVENT_COMPARISON_GREATER: _ClassVar[EventComparison]
    EVENT_COMPARISON_GREATER_OR_EQUAL: _ClassVar[EventComparison]
    EVENT_COMPARISON_IS_NULL: _ClassVar[EventComparison]
    EVENT_COMPARISON_IS_NOT_NULL: _ClassVar[EventComparison]

class VerifyResult(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    VERIFY_RESULT_UNSPECIFIED: _ClassVar[VerifyResult]
    VERIFY_RESULT_EQUAL: _ClassVar[VerifyResult]
    VERIFY_RESULT_DIFFERENT: _ClassVar[VerifyResult]
    VERIFY_RESULT_INCOMPLETE: _ClassVar[VerifyResult]
TYPE_UNSPECIFIED: Type
TYPE_BOOL: Type
TYPE_INT32: Type
TYPE_INT64: Type
TYPE_FLOAT32: Type
TYPE_FLOAT64: Type
TYPE_STRING: Type
TYPE_BYTES: Type
TYPE_TIMESTAMP: Type
TYPE_FLOAT16: Type
TYPE_INT8: Type
VALUE_STATUS_UNSPECIFIED: ValueStatus
PRESENT: ValueStatus
NULL_VALUE: ValueStatus
NOT_FOUND: ValueStatus
OUTSIDE_MAX_AGE: ValueStatus
UNAVAILABLE: ValueStatus
NO_MATRIX: MatrixType
FLOAT32: MatrixType
FLOAT64: MatrixType
FAIL: OnStale
SERVE: OnStale
ON_UNAVAILABLE_FAIL: OnUnavailable
ON_UNAVAILABLE_SERVE: OnUnavailable
REGION: Ack
ONE_OTHER: Ack
ALL: Ack
CHANGE_ACTION_UNSPECIFIED: ChangeAction
CREATE: ChangeAction
ALTER: ChangeAction
DEPRECATE: ChangeAction
REMOVE: ChangeAction
PLAN_OPERATION_UNSPECIFIED: PlanOperation
PLAN_OPERATION_LATEST: PlanOperation
PLAN_OPERATION_SUM_OF_REGIONS: PlanOperation
PLAN_OPERATION_MIN_OF_REGIONS: PlanOperation
PLAN_OPERATION_MAX_OF_REGIONS: PlanOperation
PLAN_OPERATION_COUNT: PlanOperation
PLAN_OPERATION_INTEGER_SUM: PlanOperation
PLAN_OPERATION_FLOAT_SUM: PlanOperation
PLAN_OPERATION_MIN: PlanOperation
PLAN_OPERATION_MAX: PlanOperation
PLAN_OPERATION_LAST_N: PlanOperation
PLAN_OPERATION_DIVIDE: PlanOperation
PLAN_OPERATION_COUNT_DISTINCT: PlanOperation
PLAN_OPERATION_LAST_DISTINCT: PlanOperation
PLAN_OPERATION_PERCENTILE: PlanOperation
PLAN_OPERATION_SUM_OF_SQUARES: PlanOperation
PLAN_OPERATION_STANDARD_DEVIATION: PlanOperation
PLAN_OPERATION_DECAYED_COUNT: PlanOperation
PLAN_OPERATION_DECAYED_SUM: PlanOperation
PLAN_OPERATION_LAST: PlanOperation
EVENT_COMPARISON_UNSPECIFIED: EventComparison
EVENT_COMPARISON_NONE_OF: EventComparison
EVENT_COMPARISON_LESS: EventComparison
EVENT_COMPARISON_LESS_OR_EQUAL: EventComparison
EVENT_COMPARISON_GREATER: EventComparison
EVENT_COMPARISON_GREATER_OR_EQUAL: EventComparison
EVENT_COMPARISON_IS_NULL: EventComparison
EVENT_COMPARISON_IS_NOT_NULL: EventComparison
VERIFY_RESULT_UNSPECIFIED: VerifyResult
VERIFY_RESULT_EQUAL: VerifyResult
VERIFY_RESULT_DIFFERENT: VerifyResult
VERIFY_RESULT_INCOMPLETE: VerifyResult

class KeyColumn(_message.Message):
    __slots__ = ("name", "ints", "strings", "blobs", "joined", "ends", "nulls", "floats", "dimension", "is_timestamp")
    NAME_FIELD_NUMBER: _ClassVar[int]
    INTS_FIELD_NUMBER: _ClassVar[int]
    STRINGS_FIELD_NUMBER: _ClassVar[int]
    BLOBS_FIELD_NUMBER: _ClassVar[int]
    JOINED_FIELD_NUMBER: _ClassVar[int]
    ENDS_FIELD_NUMBER: _ClassVar[int]
    NULLS_FIELD_NUMBER: _ClassVar[int]
    FLOATS_FIELD_NUMBER: _ClassVar[int]
    DIMENSION_FIELD_NUMBER: _ClassVar[int]
    IS_TIMESTAMP_FIELD_NUMBER: _ClassVar[int]
    name: str
    ints: _containers.RepeatedScalarFieldContainer[bytes]
    strings: _containers.RepeatedScalarFieldContainer[str]
    blobs: _containers.RepeatedScalarFieldContainer[bytes]
    joined: bytes
    ends: _containers.RepeatedScalarFieldContainer[int]
    nulls: bytes
    floats: _containers.RepeatedScalarFieldContainer[bytes]
    dimension: int
    is_timestamp: bool
    def __init__(self, name: _Optional[str] = ..., ints: _Optional[_Iterable[bytes]] = ..., strings: _Optional[_Iterable[str]] = ..., blobs: _Optional[_Iterable[bytes]] = ..., joined: _Optional[bytes] = ..., ends: _Optional[_Iterable[int]] = ..., nulls: _Optional[bytes] = ..., floats: _Optional[_Iterable[bytes]] = ..., dimension: _Optional[int] = ..., is_timestamp: _Optional[bool] = ...) -> None: ...

class Column(_message.Message):
    __slots__ = ("feature", "shared", "type", "list", "dimension", "statuses", "times", "f64", "f32", "i64", "i32", "bools", "raw", "strings", "blobs", "ends", "cells", "categories", "max_length")
    FEATURE_FIELD_NUMBER: _ClassVar[int]
    SHARED_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    LIST_FIELD_NUMBER: _ClassVar[int]
    DIMENSION_FIELD_NUMBER: _ClassVar[int]
    STATUSES_FIELD_NUMBER: _ClassVar[int]
    TIMES_FIELD_NUMBER: _ClassVar[int]
    F64_FIELD_NUMBER: _ClassVar[int]
    F32_FIELD_NUMBER: _ClassVar[int]
    I64_FIELD_NUMBER: _ClassVar[int]
    I32_FIELD_NUMBER: _ClassVar[int]
    BOOLS_FIELD_NUMBER: _ClassVar[int]
    RAW_FIELD_NUMBER: _ClassVar[int]
    STRINGS_FIELD_NUMBER: _ClassVar[int]
    BLOBS_FIELD_NUMBER: _ClassVar[int]
    ENDS_FIELD_NUMBER: _ClassVar[int]
    CELLS_FIELD_NUMBER: _ClassVar[int]
    CATEGORIES_FIELD_NUMBER: _ClassVar[int]
    MAX_LENGTH_FIELD_NUMBER: _ClassVar[int]
    feature: str
    shared: bool
    type: Type
    list: bool
    dimension: int
    statuses: int
    times: int
    f64: _containers.RepeatedScalarFieldContainer[bytes]
    f32: _containers.RepeatedScalarFieldContainer[bytes]
    i64: _containers.RepeatedScalarFieldContainer[bytes]
    i32: _containers.RepeatedScalarFieldContainer[bytes]
    bools: _containers.RepeatedScalarFieldContainer[bytes]
    raw: bytes
    strings: _containers.RepeatedScalarFieldContainer[str]
    blobs: _containers.RepeatedScalarFieldContainer[bytes]
    ends: _containers.RepeatedScalarFieldContainer[int]
    cells: bytes
    categories: _containers.RepeatedScalarFieldContainer[str]
    max_length: int
    def __init__(self, feature: _Optional[str] = ..., shared: _Optional[bool] = ..., type: _Optional[_Union[Type, str]] = ..., list: _Optional[bool] = ..., dimension: _Optional[int] = ..., statuses: _Optional[int] = ..., times: _Optional[int] = ..., f64: _Optional[_Iterable[bytes]] = ..., f32: _Optional[_Iterable[bytes]] = ..., i64: _Optional[_Iterable[bytes]] = ..., i32: _Optional[_Iterable[bytes]] = ..., bools: _Optional[_Iterable[bytes]] = ..., raw: _Optional[bytes] = ..., strings: _Optional[_Iterable[str]] = ..., blobs: _Optional[_Iterable[bytes]] = ..., ends: _Optional[_Iterable[int]] = ..., cells: _Optional[bytes] = ..., categories: _Optional[_Iterable[str]] = ..., max_length: _Optional[int] = ...) -> None: ...

class Features(_message.Message):
    __slots__ = ("names",)
    NAMES_FIELD_NUMBER: _ClassVar[int]
    names: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, names: _Optional[_Iterable[str]] = ...) -> None: ...

class Times(_message.Message):
    __slots__ = ("micros",)
    MICROS_FIELD_NUMBER: _ClassVar[int]
    micros: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, micros: _Optional[_Iterable[bytes]] = ...) -> None: ...

class LookupRequest(_message.Message):
    __slots__ = ("project", "service", "features", "shared", "rows", "token", "max_staleness_us", "on_stale", "event_times", "no_defaults", "omit_names", "matrix", "exact_values", "request_id", "on_unavailable")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    SHARED_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    MAX_STALENESS_US_FIELD_NUMBER: _ClassVar[int]
    ON_STALE_FIELD_NUMBER: _ClassVar[int]
    EVENT_TIMES_FIELD_NUMBER: _ClassVar[int]
    NO_DEFAULTS_FIELD_NUMBER: _ClassVar[int]
    OMIT_NAMES_FIELD_NUMBER: _ClassVar[int]
    MATRIX_FIELD_NUMBER: _ClassVar[int]
    EXACT_VALUES_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    ON_UNAVAILABLE_FIELD_NUMBER: _ClassVar[int]
    project: str
    service: str
    features: Features
    shared: _containers.RepeatedCompositeFieldContainer[KeyColumn]
    rows: _containers.RepeatedCompositeFieldContainer[KeyColumn]
    token: bytes
    max_staleness_us: int
    on_stale: OnStale
    event_times: bool
    no_defaults: bool
    omit_names: bool
    matrix: MatrixType
    exact_values: bool
    request_id: str
    on_unavailable: OnUnavailable
    def __init__(self, project: _Optional[str] = ..., service: _Optional[str] = ..., features: _Optional[_Union[Features, _Mapping]] = ..., shared: _Optional[_Iterable[_Union[KeyColumn, _Mapping]]] = ..., rows: _Optional[_Iterable[_Union[KeyColumn, _Mapping]]] = ..., token: _Optional[bytes] = ..., max_staleness_us: _Optional[int] = ..., on_stale: _Optional[_Union[OnStale, str]] = ..., event_times: _Optional[bool] = ..., no_defaults: _Optional[bool] = ..., omit_names: _Optional[bool] = ..., matrix: _Optional[_Union[MatrixType, str]] = ..., exact_values: _Optional[bool] = ..., request_id: _Optional[str] = ..., on_unavailable: _Optional[_Union[OnUnavailable, str]] = ...) -> None: ...

class LookupResponse(_message.Message):
    __slots__ = ("columns", "statuses", "times", "row_count", "region", "revision", "stale", "staleness", "token", "fetched_from", "excluded_regions", "matrix")
    COLUMNS_FIELD_NUMBER: _ClassVar[int]
    STATUSES_FIELD_NUMBER: _ClassVar[int]
    TIMES_FIELD_NUMBER: _ClassVar[int]
    ROW_COUNT_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    STALE_FIELD_NUMBER: _ClassVar[int]
    STALENESS_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    FETCHED_FROM_FIELD_NUMBER: _ClassVar[int]
    EXCLUDED_REGIONS_FIELD_NUMBER: _ClassVar[int]
    MATRIX_FIELD_NUMBER: _ClassVar[int]
    columns: _containers.RepeatedCompositeFieldContainer[Column]
    statuses: _containers.RepeatedScalarFieldContainer[bytes]
    times: _containers.RepeatedCompositeFieldContainer[Times]
    row_count: int
    region: str
    revision: int
    stale: bool
    staleness: _containers.RepeatedCompositeFieldContainer[OriginStaleness]
    token: bytes
    fetched_from: _containers.RepeatedScalarFieldContainer[str]
    excluded_regions: _containers.RepeatedScalarFieldContainer[str]
    matrix: bytes
    def __init__(self, columns: _Optional[_Iterable[_Union[Column, _Mapping]]] = ..., statuses: _Optional[_Iterable[bytes]] = ..., times: _Optional[_Iterable[_Union[Times, _Mapping]]] = ..., row_count: _Optional[int] = ..., region: _Optional[str] = ..., revision: _Optional[int] = ..., stale: _Optional[bool] = ..., staleness: _Optional[_Iterable[_Union[OriginStaleness, _Mapping]]] = ..., token: _Optional[bytes] = ..., fetched_from: _Optional[_Iterable[str]] = ..., excluded_regions: _Optional[_Iterable[str]] = ..., matrix: _Optional[bytes] = ...) -> None: ...

class OriginStaleness(_message.Message):
    __slots__ = ("origin", "micros")
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    MICROS_FIELD_NUMBER: _ClassVar[int]
    origin: str
    micros: int
    def __init__(self, origin: _Optional[str] = ..., micros: _Optional[int] = ...) -> None: ...

class ViewRows(_message.Message):
    __slots__ = ("view", "keys", "features", "event_times_us")
    VIEW_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    EVENT_TIMES_US_FIELD_NUMBER: _ClassVar[int]
    view: str
    keys: _containers.RepeatedCompositeFieldContainer[KeyColumn]
    features: _containers.RepeatedCompositeFieldContainer[Column]
    event_times_us: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, view: _Optional[str] = ..., keys: _Optional[_Iterable[_Union[KeyColumn, _Mapping]]] = ..., features: _Optional[_Iterable[_Union[Column, _Mapping]]] = ..., event_times_us: _Optional[_Iterable[bytes]] = ...) -> None: ...

class WriteRequest(_message.Message):
    __slots__ = ("project", "request_id", "writes", "ack", "token", "value_region", "backfill")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    WRITES_FIELD_NUMBER: _ClassVar[int]
    ACK_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    VALUE_REGION_FIELD_NUMBER: _ClassVar[int]
    BACKFILL_FIELD_NUMBER: _ClassVar[int]
    project: str
    request_id: bytes
    writes: _containers.RepeatedCompositeFieldContainer[ViewRows]
    ack: Ack
    token: bytes
    value_region: str
    backfill: Backfill
    def __init__(self, project: _Optional[str] = ..., request_id: _Optional[bytes] = ..., writes: _Optional[_Iterable[_Union[ViewRows, _Mapping]]] = ..., ack: _Optional[_Union[Ack, str]] = ..., token: _Optional[bytes] = ..., value_region: _Optional[str] = ..., backfill: _Optional[_Union[Backfill, _Mapping]] = ...) -> None: ...

class Backfill(_message.Message):
    __slots__ = ("known_after_us", "sequence", "id", "deleted_rows")
    KNOWN_AFTER_US_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    DELETED_ROWS_FIELD_NUMBER: _ClassVar[int]
    known_after_us: int
    sequence: int
    id: int
    deleted_rows: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, known_after_us: _Optional[int] = ..., sequence: _Optional[int] = ..., id: _Optional[int] = ..., deleted_rows: _Optional[_Iterable[int]] = ...) -> None: ...

class WriteResponse(_message.Message):
    __slots__ = ("request_id", "accepted", "superseded", "rejected", "unknown", "region", "copies", "confirmed", "token", "forwarded_to", "expired", "superseded_by_us", "superseded_values", "uncounted", "first_uncounted", "erased", "duplicates")
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    SUPERSEDED_FIELD_NUMBER: _ClassVar[int]
    REJECTED_FIELD_NUMBER: _ClassVar[int]
    UNKNOWN_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    COPIES_FIELD_NUMBER: _ClassVar[int]
    CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    EXPIRED_FIELD_NUMBER: _ClassVar[int]
    SUPERSEDED_BY_US_FIELD_NUMBER: _ClassVar[int]
    SUPERSEDED_VALUES_FIELD_NUMBER: _ClassVar[int]
    UNCOUNTED_FIELD_NUMBER: _ClassVar[int]
    FIRST_UNCOUNTED_FIELD_NUMBER: _ClassVar[int]
    ERASED_FIELD_NUMBER: _ClassVar[int]
    DUPLICATES_FIELD_NUMBER: _ClassVar[int]
    request_id: bytes
    accepted: int
    superseded: int
    rejected: _containers.RepeatedCompositeFieldContainer[RejectedRow]
    unknown: _containers.RepeatedScalarFieldContainer[int]
    region: str
    copies: int
    confirmed: _containers.RepeatedScalarFieldContainer[str]
    token: bytes
    forwarded_to: _containers.RepeatedScalarFieldContainer[str]
    expired: int
    superseded_by_us: int
    superseded_values: int
    uncounted: int
    first_uncounted: RejectedRow
    erased: int
    duplicates: int
    def __init__(self, request_id: _Optional[bytes] = ..., accepted: _Optional[int] = ..., superseded: _Optional[int] = ..., rejected: _Optional[_Iterable[_Union[RejectedRow, _Mapping]]] = ..., unknown: _Optional[_Iterable[int]] = ..., region: _Optional[str] = ..., copies: _Optional[int] = ..., confirmed: _Optional[_Iterable[str]] = ..., token: _Optional[bytes] = ..., forwarded_to: _Optional[_Iterable[str]] = ..., expired: _Optional[int] = ..., superseded_by_us: _Optional[int] = ..., superseded_values: _Optional[int] = ..., uncounted: _Optional[int] = ..., first_uncounted: _Optional[_Union[RejectedRow, _Mapping]] = ..., erased: _Optional[int] = ..., duplicates: _Optional[int] = ...) -> None: ...

class RejectedRow(_message.Message):
    __slots__ = ("write", "row", "reason", "field", "message")
    WRITE_FIELD_NUMBER: _ClassVar[int]
    ROW_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    write: int
    row: int
    reason: str
    field: str
    message: str
    def __init__(self, write: _Optional[int] = ..., row: _Optional[int] = ..., reason: _Optional[str] = ..., field: _Optional[str] = ..., message: _Optional[str] = ...) -> None: ...

class WriteAck(_message.Message):
    __slots__ = ("request_id", "response", "error")
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    RESPONSE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    request_id: bytes
    response: WriteResponse
    error: WriteError
    def __init__(self, request_id: _Optional[bytes] = ..., response: _Optional[_Union[WriteResponse, _Mapping]] = ..., error: _Optional[_Union[WriteError, _Mapping]] = ...) -> None: ...

class WriteError(_message.Message):
    __slots__ = ("code", "reason", "field", "message", "retry_after_us")
    CODE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    RETRY_AFTER_US_FIELD_NUMBER: _ClassVar[int]
    code: int
    reason: str
    field: str
    message: str
    retry_after_us: int
    def __init__(self, code: _Optional[int] = ..., reason: _Optional[str] = ..., field: _Optional[str] = ..., message: _Optional[str] = ..., retry_after_us: _Optional[int] = ...) -> None: ...

class EraseRequest(_message.Message):
    __slots__ = ("project", "entity", "keys", "request_id")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    ENTITY_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    project: str
    entity: str
    keys: _containers.RepeatedCompositeFieldContainer[KeyColumn]
    request_id: bytes
    def __init__(self, project: _Optional[str] = ..., entity: _Optional[str] = ..., keys: _Optional[_Iterable[_Union[KeyColumn, _Mapping]]] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class EraseResponse(_message.Message):
    __slots__ = ("request_id", "revision", "views", "regions", "keys", "is_archived", "entities_not_erased", "views_awaiting_build")
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    VIEWS_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    IS_ARCHIVED_FIELD_NUMBER: _ClassVar[int]
    ENTITIES_NOT_ERASED_FIELD_NUMBER: _ClassVar[int]
    VIEWS_AWAITING_BUILD_FIELD_NUMBER: _ClassVar[int]
    request_id: bytes
    revision: int
    views: int
    regions: _containers.RepeatedCompositeFieldContainer[ErasedRegion]
    keys: int
    is_archived: bool
    entities_not_erased: _containers.RepeatedScalarFieldContainer[str]
    views_awaiting_build: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, request_id: _Optional[bytes] = ..., revision: _Optional[int] = ..., views: _Optional[int] = ..., regions: _Optional[_Iterable[_Union[ErasedRegion, _Mapping]]] = ..., keys: _Optional[int] = ..., is_archived: _Optional[bool] = ..., entities_not_erased: _Optional[_Iterable[str]] = ..., views_awaiting_build: _Optional[_Iterable[str]] = ...) -> None: ...

class ErasedRegion(_message.Message):
    __slots__ = ("region", "unreadable_at_us", "erased_from_disks_at_us", "erased_from_topics_at_us", "erased_from_history_at_us")
    REGION_FIELD_NUMBER: _ClassVar[int]
    UNREADABLE_AT_US_FIELD_NUMBER: _ClassVar[int]
    ERASED_FROM_DISKS_AT_US_FIELD_NUMBER: _ClassVar[int]
    ERASED_FROM_TOPICS_AT_US_FIELD_NUMBER: _ClassVar[int]
    ERASED_FROM_HISTORY_AT_US_FIELD_NUMBER: _ClassVar[int]
    region: str
    unreadable_at_us: int
    erased_from_disks_at_us: int
    erased_from_topics_at_us: int
    erased_from_history_at_us: int
    def __init__(self, region: _Optional[str] = ..., unreadable_at_us: _Optional[int] = ..., erased_from_disks_at_us: _Optional[int] = ..., erased_from_topics_at_us: _Optional[int] = ..., erased_from_history_at_us: _Optional[int] = ...) -> None: ...

class DeleteRequest(_message.Message):
    __slots__ = ("project", "view", "entity", "keys", "event_time_us", "request_id", "ack")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    ENTITY_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    EVENT_TIME_US_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    ACK_FIELD_NUMBER: _ClassVar[int]
    project: str
    view: str
    entity: str
    keys: _containers.RepeatedCompositeFieldContainer[KeyColumn]
    event_time_us: int
    request_id: bytes
    ack: Ack
    def __init__(self, project: _Optional[str] = ..., view: _Optional[str] = ..., entity: _Optional[str] = ..., keys: _Optional[_Iterable[_Union[KeyColumn, _Mapping]]] = ..., event_time_us: _Optional[int] = ..., request_id: _Optional[bytes] = ..., ack: _Optional[_Union[Ack, str]] = ...) -> None: ...

class ScanRequest(_message.Message):
    __slots__ = ("project", "view", "part", "since_us")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    PART_FIELD_NUMBER: _ClassVar[int]
    SINCE_US_FIELD_NUMBER: _ClassVar[int]
    project: str
    view: str
    part: int
    since_us: int
    def __init__(self, project: _Optional[str] = ..., view: _Optional[str] = ..., part: _Optional[int] = ..., since_us: _Optional[int] = ...) -> None: ...

class ScanPage(_message.Message):
    __slots__ = ("part", "parts", "position", "revision", "row_count", "keys", "columns", "statuses", "times", "event_times_us", "end", "total_rows", "generation")
    PART_FIELD_NUMBER: _ClassVar[int]
    PARTS_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    ROW_COUNT_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    COLUMNS_FIELD_NUMBER: _ClassVar[int]
    STATUSES_FIELD_NUMBER: _ClassVar[int]
    TIMES_FIELD_NUMBER: _ClassVar[int]
    EVENT_TIMES_US_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    TOTAL_ROWS_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    part: int
    parts: int
    position: int
    revision: int
    row_count: int
    keys: _containers.RepeatedCompositeFieldContainer[KeyColumn]
    columns: _containers.RepeatedCompositeFieldContainer[Column]
    statuses: _containers.RepeatedScalarFieldContainer[bytes]
    times: _containers.RepeatedCompositeFieldContainer[Times]
    event_times_us: _containers.RepeatedScalarFieldContainer[bytes]
    end: bool
    total_rows: int
    generation: int
    def __init__(self, part: _Optional[int] = ..., parts: _Optional[int] = ..., position: _Optional[int] = ..., revision: _Optional[int] = ..., row_count: _Optional[int] = ..., keys: _Optional[_Iterable[_Union[KeyColumn, _Mapping]]] = ..., columns: _Optional[_Iterable[_Union[Column, _Mapping]]] = ..., statuses: _Optional[_Iterable[bytes]] = ..., times: _Optional[_Iterable[_Union[Times, _Mapping]]] = ..., event_times_us: _Optional[_Iterable[bytes]] = ..., end: _Optional[bool] = ..., total_rows: _Optional[int] = ..., generation: _Optional[int] = ...) -> None: ...

class DefinitionFile(_message.Message):
    __slots__ = ("name", "text")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    name: str
    text: str
    def __init__(self, name: _Optional[str] = ..., text: _Optional[str] = ...) -> None: ...

class PlanRequest(_message.Message):
    __slots__ = ("files", "prune", "expect_revision", "project")
    FILES_FIELD_NUMBER: _ClassVar[int]
    PRUNE_FIELD_NUMBER: _ClassVar[int]
    EXPECT_REVISION_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    files: _containers.RepeatedCompositeFieldContainer[DefinitionFile]
    prune: bool
    expect_revision: int
    project: str
    def __init__(self, files: _Optional[_Iterable[_Union[DefinitionFile, _Mapping]]] = ..., prune: _Optional[bool] = ..., expect_revision: _Optional[int] = ..., project: _Optional[str] = ...) -> None: ...

class PlanResponse(_message.Message):
    __slots__ = ("base_revision", "changes", "unlisted", "errors", "breaks_readers", "mappings", "affected_services", "warnings")
    BASE_REVISION_FIELD_NUMBER: _ClassVar[int]
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    UNLISTED_FIELD_NUMBER: _ClassVar[int]
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    BREAKS_READERS_FIELD_NUMBER: _ClassVar[int]
    MAPPINGS_FIELD_NUMBER: _ClassVar[int]
    AFFECTED_SERVICES_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    base_revision: int
    changes: _containers.RepeatedCompositeFieldContainer[Change]
    unlisted: _containers.RepeatedScalarFieldContainer[str]
    errors: _containers.RepeatedCompositeFieldContainer[PlanError]
    breaks_readers: bool
    mappings: _containers.RepeatedCompositeFieldContainer[SourceMapping]
    affected_services: _containers.RepeatedCompositeFieldContainer[AffectedService]
    warnings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, base_revision: _Optional[int] = ..., changes: _Optional[_Iterable[_Union[Change, _Mapping]]] = ..., unlisted: _Optional[_Iterable[str]] = ..., errors: _Optional[_Iterable[_Union[PlanError, _Mapping]]] = ..., breaks_readers: _Optional[bool] = ..., mappings: _Optional[_Iterable[_Union[SourceMapping, _Mapping]]] = ..., affected_services: _Optional[_Iterable[_Union[AffectedService, _Mapping]]] = ..., warnings: _Optional[_Iterable[str]] = ...) -> None: ...

class AffectedService(_message.Message):
    __slots__ = ("project", "name", "owner")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    project: str
    name: str
    owner: str
    def __init__(self, project: _Optional[str] = ..., name: _Optional[str] = ..., owner: _Optional[str] = ...) -> None: ...

class SourceMapping(_message.Message):
    __slots__ = ("project", "source", "view", "format", "fields", "warnings", "is_stream")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    FORMAT_FIELD_NUMBER: _ClassVar[int]
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    IS_STREAM_FIELD_NUMBER: _ClassVar[int]
    project: str
    source: str
    view: str
    format: str
    fields: _containers.RepeatedCompositeFieldContainer[MappedField]
    warnings: _containers.RepeatedScalarFieldContainer[str]
    is_stream: bool
    def __init__(self, project: _Optional[str] = ..., source: _Optional[str] = ..., view: _Optional[str] = ..., format: _Optional[str] = ..., fields: _Optional[_Iterable[_Union[MappedField, _Mapping]]] = ..., warnings: _Optional[_Iterable[str]] = ..., is_stream: _Optional[bool] = ...) -> None: ...

class MappedField(_message.Message):
    __slots__ = ("name", "type", "field", "field_type", "problem")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    FIELD_TYPE_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    name: str
    type: str
    field: str
    field_type: str
    problem: str
    def __init__(self, name: _Optional[str] = ..., type: _Optional[str] = ..., field: _Optional[str] = ..., field_type: _Optional[str] = ..., problem: _Optional[str] = ...) -> None: ...

class Change(_message.Message):
    __slots__ = ("action", "project", "object", "field", "to", "breaks_readers", "read_by", "summary")
    ACTION_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    OBJECT_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    FROM_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    BREAKS_READERS_FIELD_NUMBER: _ClassVar[int]
    READ_BY_FIELD_NUMBER: _ClassVar[int]
    SUMMARY_FIELD_NUMBER: _ClassVar[int]
    action: ChangeAction
    project: str
    object: str
    field: str
    to: str
    breaks_readers: bool
    read_by: _containers.RepeatedScalarFieldContainer[str]
    summary: str
    def __init__(self, action: _Optional[_Union[ChangeAction, str]] = ..., project: _Optional[str] = ..., object: _Optional[str] = ..., field: _Optional[str] = ..., to: _Optional[str] = ..., breaks_readers: _Optional[bool] = ..., read_by: _Optional[_Iterable[str]] = ..., summary: _Optional[str] = ..., **kwargs) -> None: ...

class PlanError(_message.Message):
    __slots__ = ("reason", "field", "message")
    REASON_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    reason: str
    field: str
    message: str
    def __init__(self, reason: _Optional[str] = ..., field: _Optional[str] = ..., message: _Optional[str] = ...) -> None: ...

class ApplyRequest(_message.Message):
    __slots__ = ("files", "prune", "expect_revision", "break_readers", "request_id", "project", "is_manual")
    FILES_FIELD_NUMBER: _ClassVar[int]
    PRUNE_FIELD_NUMBER: _ClassVar[int]
    EXPECT_REVISION_FIELD_NUMBER: _ClassVar[int]
    BREAK_READERS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    IS_MANUAL_FIELD_NUMBER: _ClassVar[int]
    files: _containers.RepeatedCompositeFieldContainer[DefinitionFile]
    prune: bool
    expect_revision: int
    break_readers: bool
    request_id: bytes
    project: str
    is_manual: bool
    def __init__(self, files: _Optional[_Iterable[_Union[DefinitionFile, _Mapping]]] = ..., prune: _Optional[bool] = ..., expect_revision: _Optional[int] = ..., break_readers: _Optional[bool] = ..., request_id: _Optional[bytes] = ..., project: _Optional[str] = ..., is_manual: _Optional[bool] = ...) -> None: ...

class ApplyResponse(_message.Message):
    __slots__ = ("revision", "changes")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    revision: int
    changes: _containers.RepeatedCompositeFieldContainer[Change]
    def __init__(self, revision: _Optional[int] = ..., changes: _Optional[_Iterable[_Union[Change, _Mapping]]] = ...) -> None: ...

class GetRequest(_message.Message):
    __slots__ = ("project", "object", "name", "include_streams", "in_file_order")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    OBJECT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_STREAMS_FIELD_NUMBER: _ClassVar[int]
    IN_FILE_ORDER_FIELD_NUMBER: _ClassVar[int]
    project: str
    object: str
    name: str
    include_streams: bool
    in_file_order: bool
    def __init__(self, project: _Optional[str] = ..., object: _Optional[str] = ..., name: _Optional[str] = ..., include_streams: _Optional[bool] = ..., in_file_order: _Optional[bool] = ...) -> None: ...

class RegistryObject(_message.Message):
    __slots__ = ("object", "project", "name", "revision", "definition", "summary", "changed_revision", "read_by", "columns", "views", "loads", "inputs", "computed", "backfills")
    OBJECT_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    DEFINITION_FIELD_NUMBER: _ClassVar[int]
    SUMMARY_FIELD_NUMBER: _ClassVar[int]
    CHANGED_REVISION_FIELD_NUMBER: _ClassVar[int]
    READ_BY_FIELD_NUMBER: _ClassVar[int]
    COLUMNS_FIELD_NUMBER: _ClassVar[int]
    VIEWS_FIELD_NUMBER: _ClassVar[int]
    LOADS_FIELD_NUMBER: _ClassVar[int]
    INPUTS_FIELD_NUMBER: _ClassVar[int]
    COMPUTED_FIELD_NUMBER: _ClassVar[int]
    BACKFILLS_FIELD_NUMBER: _ClassVar[int]
    object: str
    project: str
    name: str
    revision: int
    definition: str
    summary: str
    changed_revision: int
    read_by: _containers.RepeatedScalarFieldContainer[str]
    columns: _containers.RepeatedScalarFieldContainer[str]
    views: _containers.RepeatedScalarFieldContainer[str]
    loads: _containers.RepeatedCompositeFieldContainer[CompletedLoad]
    inputs: _containers.RepeatedScalarFieldContainer[str]
    computed: _containers.RepeatedCompositeFieldContainer[ComputedColumn]
    backfills: _containers.RepeatedCompositeFieldContainer[CompletedBackfill]
    def __init__(self, object: _Optional[str] = ..., project: _Optional[str] = ..., name: _Optional[str] = ..., revision: _Optional[int] = ..., definition: _Optional[str] = ..., summary: _Optional[str] = ..., changed_revision: _Optional[int] = ..., read_by: _Optional[_Iterable[str]] = ..., columns: _Optional[_Iterable[str]] = ..., views: _Optional[_Iterable[str]] = ..., loads: _Optional[_Iterable[_Union[CompletedLoad, _Mapping]]] = ..., inputs: _Optional[_Iterable[str]] = ..., computed: _Optional[_Iterable[_Union[ComputedColumn, _Mapping]]] = ..., backfills: _Optional[_Iterable[_Union[CompletedBackfill, _Mapping]]] = ...) -> None: ...

class CompletedBackfill(_message.Message):
    __slots__ = ("id", "revision", "start_us", "end_us", "is_undone")
    ID_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    START_US_FIELD_NUMBER: _ClassVar[int]
    END_US_FIELD_NUMBER: _ClassVar[int]
    IS_UNDONE_FIELD_NUMBER: _ClassVar[int]
    id: int
    revision: int
    start_us: int
    end_us: int
    is_undone: bool
    def __init__(self, id: _Optional[int] = ..., revision: _Optional[int] = ..., start_us: _Optional[int] = ..., end_us: _Optional[int] = ..., is_undone: _Optional[bool] = ...) -> None: ...

class ComputedColumn(_message.Message):
    __slots__ = ("name", "type", "expression", "inputs")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    EXPRESSION_FIELD_NUMBER: _ClassVar[int]
    INPUTS_FIELD_NUMBER: _ClassVar[int]
    name: str
    type: str
    expression: str
    inputs: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., type: _Optional[str] = ..., expression: _Optional[str] = ..., inputs: _Optional[_Iterable[str]] = ...) -> None: ...

class CompletedLoad(_message.Message):
    __slots__ = ("revision", "start_us", "end_us", "events", "known_after_us", "state", "has_known_times", "known_at_us")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    START_US_FIELD_NUMBER: _ClassVar[int]
    END_US_FIELD_NUMBER: _ClassVar[int]
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    KNOWN_AFTER_US_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    HAS_KNOWN_TIMES_FIELD_NUMBER: _ClassVar[int]
    KNOWN_AT_US_FIELD_NUMBER: _ClassVar[int]
    revision: int
    start_us: int
    end_us: int
    events: int
    known_after_us: int
    state: str
    has_known_times: bool
    known_at_us: int
    def __init__(self, revision: _Optional[int] = ..., start_us: _Optional[int] = ..., end_us: _Optional[int] = ..., events: _Optional[int] = ..., known_after_us: _Optional[int] = ..., state: _Optional[str] = ..., has_known_times: _Optional[bool] = ..., known_at_us: _Optional[int] = ...) -> None: ...

class ListRequest(_message.Message):
    __slots__ = ("project", "object", "at_revision", "include_streams")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    OBJECT_FIELD_NUMBER: _ClassVar[int]
    AT_REVISION_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_STREAMS_FIELD_NUMBER: _ClassVar[int]
    project: str
    object: str
    at_revision: int
    include_streams: bool
    def __init__(self, project: _Optional[str] = ..., object: _Optional[str] = ..., at_revision: _Optional[int] = ..., include_streams: _Optional[bool] = ...) -> None: ...

class ListResponse(_message.Message):
    __slots__ = ("revision", "objects")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    OBJECTS_FIELD_NUMBER: _ClassVar[int]
    revision: int
    objects: _containers.RepeatedCompositeFieldContainer[RegistryObject]
    def __init__(self, revision: _Optional[int] = ..., objects: _Optional[_Iterable[_Union[RegistryObject, _Mapping]]] = ...) -> None: ...

class WatchRequest(_message.Message):
    __slots__ = ("after_revision",)
    AFTER_REVISION_FIELD_NUMBER: _ClassVar[int]
    after_revision: int
    def __init__(self, after_revision: _Optional[int] = ...) -> None: ...

class RevisionNotice(_message.Message):
    __slots__ = ("revision",)
    REVISION_FIELD_NUMBER: _ClassVar[int]
    revision: int
    def __init__(self, revision: _Optional[int] = ...) -> None: ...

class HistoryRequest(_message.Message):
    __slots__ = ("limit", "project", "object", "before_revision", "change_offset", "change_limit", "diff")
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    OBJECT_FIELD_NUMBER: _ClassVar[int]
    BEFORE_REVISION_FIELD_NUMBER: _ClassVar[int]
    CHANGE_OFFSET_FIELD_NUMBER: _ClassVar[int]
    CHANGE_LIMIT_FIELD_NUMBER: _ClassVar[int]
    DIFF_FIELD_NUMBER: _ClassVar[int]
    limit: int
    project: str
    object: str
    before_revision: int
    change_offset: int
    change_limit: int
    diff: bool
    def __init__(self, limit: _Optional[int] = ..., project: _Optional[str] = ..., object: _Optional[str] = ..., before_revision: _Optional[int] = ..., change_offset: _Optional[int] = ..., change_limit: _Optional[int] = ..., diff: _Optional[bool] = ...) -> None: ...

class HistoryEntry(_message.Message):
    __slots__ = ("revision", "applied_at_us", "author", "changes", "change_count", "diff")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    APPLIED_AT_US_FIELD_NUMBER: _ClassVar[int]
    AUTHOR_FIELD_NUMBER: _ClassVar[int]
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    CHANGE_COUNT_FIELD_NUMBER: _ClassVar[int]
    DIFF_FIELD_NUMBER: _ClassVar[int]
    revision: int
    applied_at_us: int
    author: str
    changes: _containers.RepeatedScalarFieldContainer[str]
    change_count: int
    diff: _containers.RepeatedCompositeFieldContainer[Change]
    def __init__(self, revision: _Optional[int] = ..., applied_at_us: _Optional[int] = ..., author: _Optional[str] = ..., changes: _Optional[_Iterable[str]] = ..., change_count: _Optional[int] = ..., diff: _Optional[_Iterable[_Union[Change, _Mapping]]] = ...) -> None: ...

class HistoryResponse(_message.Message):
    __slots__ = ("entries",)
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    entries: _containers.RepeatedCompositeFieldContainer[HistoryEntry]
    def __init__(self, entries: _Optional[_Iterable[_Union[HistoryEntry, _Mapping]]] = ...) -> None: ...

class RollbackRequest(_message.Message):
    __slots__ = ("revision", "expect_revision", "break_readers", "request_id", "is_manual")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    EXPECT_REVISION_FIELD_NUMBER: _ClassVar[int]
    BREAK_READERS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    IS_MANUAL_FIELD_NUMBER: _ClassVar[int]
    revision: int
    expect_revision: int
    break_readers: bool
    request_id: bytes
    is_manual: bool
    def __init__(self, revision: _Optional[int] = ..., expect_revision: _Optional[int] = ..., break_readers: _Optional[bool] = ..., request_id: _Optional[bytes] = ..., is_manual: _Optional[bool] = ...) -> None: ...

class GetClusterRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ClusterIdentity(_message.Message):
    __slots__ = ("name", "id", "region", "grpc_address", "http_address")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    GRPC_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    HTTP_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    name: str
    id: str
    region: str
    grpc_address: str
    http_address: str
    def __init__(self, name: _Optional[str] = ..., id: _Optional[str] = ..., region: _Optional[str] = ..., grpc_address: _Optional[str] = ..., http_address: _Optional[str] = ...) -> None: ...

class ServiceStatsRequest(_message.Message):
    __slots__ = ("project", "service")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    project: str
    service: str
    def __init__(self, project: _Optional[str] = ..., service: _Optional[str] = ...) -> None: ...

class ServiceStatsResponse(_message.Message):
    __slots__ = ("lookups", "views")
    LOOKUPS_FIELD_NUMBER: _ClassVar[int]
    VIEWS_FIELD_NUMBER: _ClassVar[int]
    lookups: int
    views: _containers.RepeatedCompositeFieldContainer[ServedView]
    def __init__(self, lookups: _Optional[int] = ..., views: _Optional[_Iterable[_Union[ServedView, _Mapping]]] = ...) -> None: ...

class ServedView(_message.Message):
    __slots__ = ("name", "values", "defaults", "missing")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    DEFAULTS_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    name: str
    values: int
    defaults: int
    missing: int
    def __init__(self, name: _Optional[str] = ..., values: _Optional[int] = ..., defaults: _Optional[int] = ..., missing: _Optional[int] = ...) -> None: ...

class FeatureStatisticsRequest(_message.Message):
    __slots__ = ("project", "view", "service", "hours", "offset", "histograms")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    HOURS_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    HISTOGRAMS_FIELD_NUMBER: _ClassVar[int]
    project: str
    view: str
    service: str
    hours: int
    offset: int
    histograms: bool
    def __init__(self, project: _Optional[str] = ..., view: _Optional[str] = ..., service: _Optional[str] = ..., hours: _Optional[int] = ..., offset: _Optional[int] = ..., histograms: _Optional[bool] = ...) -> None: ...

class FeatureStatisticsResponse(_message.Message):
    __slots__ = ("columns", "total", "unreachable_nodes")
    COLUMNS_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    UNREACHABLE_NODES_FIELD_NUMBER: _ClassVar[int]
    columns: _containers.RepeatedCompositeFieldContainer[ColumnHistory]
    total: int
    unreachable_nodes: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, columns: _Optional[_Iterable[_Union[ColumnHistory, _Mapping]]] = ..., total: _Optional[int] = ..., unreachable_nodes: _Optional[_Iterable[str]] = ...) -> None: ...

class ColumnHistory(_message.Message):
    __slots__ = ("name", "measure", "periods")
    NAME_FIELD_NUMBER: _ClassVar[int]
    MEASURE_FIELD_NUMBER: _ClassVar[int]
    PERIODS_FIELD_NUMBER: _ClassVar[int]
    name: str
    measure: str
    periods: _containers.RepeatedCompositeFieldContainer[PeriodSummary]
    def __init__(self, name: _Optional[str] = ..., measure: _Optional[str] = ..., periods: _Optional[_Iterable[_Union[PeriodSummary, _Mapping]]] = ...) -> None: ...

class PeriodSummary(_message.Message):
    __slots__ = ("start_us", "hours", "samples", "null_share", "default_share", "non_finite_share", "lower_quartile", "median", "upper_quartile", "histogram")
    START_US_FIELD_NUMBER: _ClassVar[int]
    HOURS_FIELD_NUMBER: _ClassVar[int]
    SAMPLES_FIELD_NUMBER: _ClassVar[int]
    NULL_SHARE_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_SHARE_FIELD_NUMBER: _ClassVar[int]
    NON_FINITE_SHARE_FIELD_NUMBER: _ClassVar[int]
    LOWER_QUARTILE_FIELD_NUMBER: _ClassVar[int]
    MEDIAN_FIELD_NUMBER: _ClassVar[int]
    UPPER_QUARTILE_FIELD_NUMBER: _ClassVar[int]
    HISTOGRAM_FIELD_NUMBER: _ClassVar[int]
    start_us: int
    hours: int
    samples: int
    null_share: float
    default_share: float
    non_finite_share: float
    lower_quartile: float
    median: float
    upper_quartile: float
    histogram: _containers.RepeatedCompositeFieldContainer[SummaryBin]
    def __init__(self, start_us: _Optional[int] = ..., hours: _Optional[int] = ..., samples: _Optional[int] = ..., null_share: _Optional[float] = ..., default_share: _Optional[float] = ..., non_finite_share: _Optional[float] = ..., lower_quartile: _Optional[float] = ..., median: _Optional[float] = ..., upper_quartile: _Optional[float] = ..., histogram: _Optional[_Iterable[_Union[SummaryBin, _Mapping]]] = ...) -> None: ...

class SummaryBin(_message.Message):
    __slots__ = ("low", "high", "count")
    LOW_FIELD_NUMBER: _ClassVar[int]
    HIGH_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    low: float
    high: float
    count: int
    def __init__(self, low: _Optional[float] = ..., high: _Optional[float] = ..., count: _Optional[int] = ...) -> None: ...

class RegisterModelRequest(_message.Message):
    __slots__ = ("project", "service", "name", "version", "columns", "plan")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    COLUMNS_FIELD_NUMBER: _ClassVar[int]
    PLAN_FIELD_NUMBER: _ClassVar[int]
    project: str
    service: str
    name: str
    version: str
    columns: _containers.RepeatedCompositeFieldContainer[BaselineColumn]
    plan: DescribeTrainingSetResponse
    def __init__(self, project: _Optional[str] = ..., service: _Optional[str] = ..., name: _Optional[str] = ..., version: _Optional[str] = ..., columns: _Optional[_Iterable[_Union[BaselineColumn, _Mapping]]] = ..., plan: _Optional[_Union[DescribeTrainingSetResponse, _Mapping]] = ...) -> None: ...

class CheckManifestRequest(_message.Message):
    __slots__ = ("project", "service", "plan")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    PLAN_FIELD_NUMBER: _ClassVar[int]
    project: str
    service: str
    plan: DescribeTrainingSetResponse
    def __init__(self, project: _Optional[str] = ..., service: _Optional[str] = ..., plan: _Optional[_Union[DescribeTrainingSetResponse, _Mapping]] = ...) -> None: ...

class CheckManifestResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class BaselineColumn(_message.Message):
    __slots__ = ("name", "measure", "nulls", "non_finite", "histogram", "samples", "categories")
    NAME_FIELD_NUMBER: _ClassVar[int]
    MEASURE_FIELD_NUMBER: _ClassVar[int]
    NULLS_FIELD_NUMBER: _ClassVar[int]
    NON_FINITE_FIELD_NUMBER: _ClassVar[int]
    HISTOGRAM_FIELD_NUMBER: _ClassVar[int]
    SAMPLES_FIELD_NUMBER: _ClassVar[int]
    CATEGORIES_FIELD_NUMBER: _ClassVar[int]
    name: str
    measure: str
    nulls: int
    non_finite: int
    histogram: _containers.RepeatedCompositeFieldContainer[SummaryBin]
    samples: int
    categories: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., measure: _Optional[str] = ..., nulls: _Optional[int] = ..., non_finite: _Optional[int] = ..., histogram: _Optional[_Iterable[_Union[SummaryBin, _Mapping]]] = ..., samples: _Optional[int] = ..., categories: _Optional[_Iterable[str]] = ...) -> None: ...

class RegisteredModel(_message.Message):
    __slots__ = ("service", "name", "version", "author", "registered_at_us", "columns", "examples")
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    AUTHOR_FIELD_NUMBER: _ClassVar[int]
    REGISTERED_AT_US_FIELD_NUMBER: _ClassVar[int]
    COLUMNS_FIELD_NUMBER: _ClassVar[int]
    EXAMPLES_FIELD_NUMBER: _ClassVar[int]
    service: str
    name: str
    version: str
    author: str
    registered_at_us: int
    columns: int
    examples: int
    def __init__(self, service: _Optional[str] = ..., name: _Optional[str] = ..., version: _Optional[str] = ..., author: _Optional[str] = ..., registered_at_us: _Optional[int] = ..., columns: _Optional[int] = ..., examples: _Optional[int] = ...) -> None: ...

class UnregisterModelRequest(_message.Message):
    __slots__ = ("project", "service", "name", "version", "request_id")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    project: str
    service: str
    name: str
    version: str
    request_id: bytes
    def __init__(self, project: _Optional[str] = ..., service: _Optional[str] = ..., name: _Optional[str] = ..., version: _Optional[str] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class UnregisterModelResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListModelsRequest(_message.Message):
    __slots__ = ("project", "service")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    project: str
    service: str
    def __init__(self, project: _Optional[str] = ..., service: _Optional[str] = ...) -> None: ...

class ListModelsResponse(_message.Message):
    __slots__ = ("models", "skew_report")
    MODELS_FIELD_NUMBER: _ClassVar[int]
    SKEW_REPORT_FIELD_NUMBER: _ClassVar[int]
    models: _containers.RepeatedCompositeFieldContainer[RegisteredModel]
    skew_report: SkewSummary
    def __init__(self, models: _Optional[_Iterable[_Union[RegisteredModel, _Mapping]]] = ..., skew_report: _Optional[_Union[SkewSummary, _Mapping]] = ...) -> None: ...

class DriftRequest(_message.Message):
    __slots__ = ("project", "service", "model", "version", "hours", "largest_only")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    MODEL_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    HOURS_FIELD_NUMBER: _ClassVar[int]
    LARGEST_ONLY_FIELD_NUMBER: _ClassVar[int]
    project: str
    service: str
    model: str
    version: str
    hours: int
    largest_only: bool
    def __init__(self, project: _Optional[str] = ..., service: _Optional[str] = ..., model: _Optional[str] = ..., version: _Optional[str] = ..., hours: _Optional[int] = ..., largest_only: _Optional[bool] = ...) -> None: ...

class DriftResponse(_message.Message):
    __slots__ = ("model", "columns", "unreachable_nodes", "column_count", "drifted_count")
    MODEL_FIELD_NUMBER: _ClassVar[int]
    COLUMNS_FIELD_NUMBER: _ClassVar[int]
    UNREACHABLE_NODES_FIELD_NUMBER: _ClassVar[int]
    COLUMN_COUNT_FIELD_NUMBER: _ClassVar[int]
    DRIFTED_COUNT_FIELD_NUMBER: _ClassVar[int]
    model: RegisteredModel
    columns: _containers.RepeatedCompositeFieldContainer[ColumnDrift]
    unreachable_nodes: _containers.RepeatedScalarFieldContainer[str]
    column_count: int
    drifted_count: int
    def __init__(self, model: _Optional[_Union[RegisteredModel, _Mapping]] = ..., columns: _Optional[_Iterable[_Union[ColumnDrift, _Mapping]]] = ..., unreachable_nodes: _Optional[_Iterable[str]] = ..., column_count: _Optional[int] = ..., drifted_count: _Optional[int] = ...) -> None: ...

class ColumnDrift(_message.Message):
    __slots__ = ("name", "measure", "state", "psi", "served", "baseline", "classes")
    NAME_FIELD_NUMBER: _ClassVar[int]
    MEASURE_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    PSI_FIELD_NUMBER: _ClassVar[int]
    SERVED_FIELD_NUMBER: _ClassVar[int]
    BASELINE_FIELD_NUMBER: _ClassVar[int]
    CLASSES_FIELD_NUMBER: _ClassVar[int]
    name: str
    measure: str
    state: str
    psi: float
    served: PeriodSummary
    baseline: PeriodSummary
    classes: _containers.RepeatedCompositeFieldContainer[DriftClass]
    def __init__(self, name: _Optional[str] = ..., measure: _Optional[str] = ..., state: _Optional[str] = ..., psi: _Optional[float] = ..., served: _Optional[_Union[PeriodSummary, _Mapping]] = ..., baseline: _Optional[_Union[PeriodSummary, _Mapping]] = ..., classes: _Optional[_Iterable[_Union[DriftClass, _Mapping]]] = ...) -> None: ...

class DriftClass(_message.Message):
    __slots__ = ("label", "baseline_share", "served_share")
    LABEL_FIELD_NUMBER: _ClassVar[int]
    BASELINE_SHARE_FIELD_NUMBER: _ClassVar[int]
    SERVED_SHARE_FIELD_NUMBER: _ClassVar[int]
    label: str
    baseline_share: float
    served_share: float
    def __init__(self, label: _Optional[str] = ..., baseline_share: _Optional[float] = ..., served_share: _Optional[float] = ...) -> None: ...

class RecordSkewReportRequest(_message.Message):
    __slots__ = ("project", "service", "report")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    REPORT_FIELD_NUMBER: _ClassVar[int]
    project: str
    service: str
    report: SkewSummary
    def __init__(self, project: _Optional[str] = ..., service: _Optional[str] = ..., report: _Optional[_Union[SkewSummary, _Mapping]] = ...) -> None: ...

class RecordSkewReportResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class SkewSummary(_message.Message):
    __slots__ = ("start_us", "end_us", "values", "differences", "unexplained", "features", "author")
    START_US_FIELD_NUMBER: _ClassVar[int]
    END_US_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    DIFFERENCES_FIELD_NUMBER: _ClassVar[int]
    UNEXPLAINED_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    AUTHOR_FIELD_NUMBER: _ClassVar[int]
    start_us: int
    end_us: int
    values: int
    differences: int
    unexplained: int
    features: _containers.RepeatedCompositeFieldContainer[SkewedFeature]
    author: str
    def __init__(self, start_us: _Optional[int] = ..., end_us: _Optional[int] = ..., values: _Optional[int] = ..., differences: _Optional[int] = ..., unexplained: _Optional[int] = ..., features: _Optional[_Iterable[_Union[SkewedFeature, _Mapping]]] = ..., author: _Optional[str] = ...) -> None: ...

class SkewedFeature(_message.Message):
    __slots__ = ("name", "values", "causes")
    class CausesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    NAME_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    CAUSES_FIELD_NUMBER: _ClassVar[int]
    name: str
    values: int
    causes: _containers.ScalarMap[str, int]
    def __init__(self, name: _Optional[str] = ..., values: _Optional[int] = ..., causes: _Optional[_Mapping[str, int]] = ...) -> None: ...

class ListActivityRequest(_message.Message):
    __slots__ = ("project",)
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    project: str
    def __init__(self, project: _Optional[str] = ...) -> None: ...

class ListActivityResponse(_message.Message):
    __slots__ = ("views", "services")
    VIEWS_FIELD_NUMBER: _ClassVar[int]
    SERVICES_FIELD_NUMBER: _ClassVar[int]
    views: _containers.RepeatedCompositeFieldContainer[ViewActivity]
    services: _containers.RepeatedCompositeFieldContainer[ServiceActivity]
    def __init__(self, views: _Optional[_Iterable[_Union[ViewActivity, _Mapping]]] = ..., services: _Optional[_Iterable[_Union[ServiceActivity, _Mapping]]] = ...) -> None: ...

class ViewActivity(_message.Message):
    __slots__ = ("project", "view", "is_aggregate", "rows", "newest_event_time_us", "freshness", "lookups_last_hour", "failing_features")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    IS_AGGREGATE_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    NEWEST_EVENT_TIME_US_FIELD_NUMBER: _ClassVar[int]
    FRESHNESS_FIELD_NUMBER: _ClassVar[int]
    LOOKUPS_LAST_HOUR_FIELD_NUMBER: _ClassVar[int]
    FAILING_FEATURES_FIELD_NUMBER: _ClassVar[int]
    project: str
    view: str
    is_aggregate: bool
    rows: int
    newest_event_time_us: int
    freshness: str
    lookups_last_hour: int
    failing_features: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, project: _Optional[str] = ..., view: _Optional[str] = ..., is_aggregate: _Optional[bool] = ..., rows: _Optional[int] = ..., newest_event_time_us: _Optional[int] = ..., freshness: _Optional[str] = ..., lookups_last_hour: _Optional[int] = ..., failing_features: _Optional[_Iterable[str]] = ...) -> None: ...

class ServiceActivity(_message.Message):
    __slots__ = ("project", "service", "lookups_last_hour", "missing_share", "models")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    LOOKUPS_LAST_HOUR_FIELD_NUMBER: _ClassVar[int]
    MISSING_SHARE_FIELD_NUMBER: _ClassVar[int]
    MODELS_FIELD_NUMBER: _ClassVar[int]
    project: str
    service: str
    lookups_last_hour: int
    missing_share: float
    models: _containers.RepeatedCompositeFieldContainer[ModelHealth]
    def __init__(self, project: _Optional[str] = ..., service: _Optional[str] = ..., lookups_last_hour: _Optional[int] = ..., missing_share: _Optional[float] = ..., models: _Optional[_Iterable[_Union[ModelHealth, _Mapping]]] = ...) -> None: ...

class ModelHealth(_message.Message):
    __slots__ = ("name", "version", "psi", "drifted_columns")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    PSI_FIELD_NUMBER: _ClassVar[int]
    DRIFTED_COLUMNS_FIELD_NUMBER: _ClassVar[int]
    name: str
    version: str
    psi: float
    drifted_columns: int
    def __init__(self, name: _Optional[str] = ..., version: _Optional[str] = ..., psi: _Optional[float] = ..., drifted_columns: _Optional[int] = ...) -> None: ...

class NodeLoadRequest(_message.Message):
    __slots__ = ("seconds",)
    SECONDS_FIELD_NUMBER: _ClassVar[int]
    seconds: int
    def __init__(self, seconds: _Optional[int] = ...) -> None: ...

class NodeLoadResponse(_message.Message):
    __slots__ = ("nodes", "step_seconds")
    NODES_FIELD_NUMBER: _ClassVar[int]
    STEP_SECONDS_FIELD_NUMBER: _ClassVar[int]
    nodes: _containers.RepeatedCompositeFieldContainer[NodeLoadHistory]
    step_seconds: int
    def __init__(self, nodes: _Optional[_Iterable[_Union[NodeLoadHistory, _Mapping]]] = ..., step_seconds: _Optional[int] = ...) -> None: ...

class NodeLoadHistory(_message.Message):
    __slots__ = ("node", "steps")
    NODE_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    node: str
    steps: _containers.RepeatedCompositeFieldContainer[NodeLoadStep]
    def __init__(self, node: _Optional[str] = ..., steps: _Optional[_Iterable[_Union[NodeLoadStep, _Mapping]]] = ...) -> None: ...

class NodeLoadStep(_message.Message):
    __slots__ = ("at_seconds", "cores", "memory_bytes", "errors_per_second")
    AT_SECONDS_FIELD_NUMBER: _ClassVar[int]
    CORES_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    ERRORS_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    at_seconds: int
    cores: float
    memory_bytes: int
    errors_per_second: float
    def __init__(self, at_seconds: _Optional[int] = ..., cores: _Optional[float] = ..., memory_bytes: _Optional[int] = ..., errors_per_second: _Optional[float] = ...) -> None: ...

class ListReplacementsRequest(_message.Message):
    __slots__ = ("project",)
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    project: str
    def __init__(self, project: _Optional[str] = ...) -> None: ...

class ListReplacementsResponse(_message.Message):
    __slots__ = ("replacements",)
    REPLACEMENTS_FIELD_NUMBER: _ClassVar[int]
    replacements: _containers.RepeatedCompositeFieldContainer[ReplacementStatus]
    def __init__(self, replacements: _Optional[_Iterable[_Union[ReplacementStatus, _Mapping]]] = ...) -> None: ...

class ReplacementStatus(_message.Message):
    __slots__ = ("project", "view", "state", "until_us", "rows", "current_rows")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    UNTIL_US_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    CURRENT_ROWS_FIELD_NUMBER: _ClassVar[int]
    project: str
    view: str
    state: str
    until_us: int
    rows: int
    current_rows: int
    def __init__(self, project: _Optional[str] = ..., view: _Optional[str] = ..., state: _Optional[str] = ..., until_us: _Optional[int] = ..., rows: _Optional[int] = ..., current_rows: _Optional[int] = ...) -> None: ...

class SearchRequest(_message.Message):
    __slots__ = ("project", "query", "object", "offset", "limit")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    QUERY_FIELD_NUMBER: _ClassVar[int]
    OBJECT_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    project: str
    query: str
    object: str
    offset: int
    limit: int
    def __init__(self, project: _Optional[str] = ..., query: _Optional[str] = ..., object: _Optional[str] = ..., offset: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class SearchResponse(_message.Message):
    __slots__ = ("hits", "total", "counts")
    HITS_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    hits: _containers.RepeatedCompositeFieldContainer[SearchHit]
    total: int
    counts: _containers.RepeatedCompositeFieldContainer[SearchCount]
    def __init__(self, hits: _Optional[_Iterable[_Union[SearchHit, _Mapping]]] = ..., total: _Optional[int] = ..., counts: _Optional[_Iterable[_Union[SearchCount, _Mapping]]] = ...) -> None: ...

class SearchHit(_message.Message):
    __slots__ = ("object", "project", "name", "description", "owner", "tags", "summary")
    OBJECT_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    TAGS_FIELD_NUMBER: _ClassVar[int]
    SUMMARY_FIELD_NUMBER: _ClassVar[int]
    object: str
    project: str
    name: str
    description: str
    owner: str
    tags: _containers.RepeatedScalarFieldContainer[str]
    summary: str
    def __init__(self, object: _Optional[str] = ..., project: _Optional[str] = ..., name: _Optional[str] = ..., description: _Optional[str] = ..., owner: _Optional[str] = ..., tags: _Optional[_Iterable[str]] = ..., summary: _Optional[str] = ...) -> None: ...

class SearchCount(_message.Message):
    __slots__ = ("object", "hits")
    OBJECT_FIELD_NUMBER: _ClassVar[int]
    HITS_FIELD_NUMBER: _ClassVar[int]
    object: str
    hits: int
    def __init__(self, object: _Optional[str] = ..., hits: _Optional[int] = ...) -> None: ...

class CreateProposalRequest(_message.Message):
    __slots__ = ("project", "files", "prune", "expect_revision", "reason", "request_id")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    FILES_FIELD_NUMBER: _ClassVar[int]
    PRUNE_FIELD_NUMBER: _ClassVar[int]
    EXPECT_REVISION_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    project: str
    files: _containers.RepeatedCompositeFieldContainer[DefinitionFile]
    prune: bool
    expect_revision: int
    reason: str
    request_id: bytes
    def __init__(self, project: _Optional[str] = ..., files: _Optional[_Iterable[_Union[DefinitionFile, _Mapping]]] = ..., prune: _Optional[bool] = ..., expect_revision: _Optional[int] = ..., reason: _Optional[str] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class Proposal(_message.Message):
    __slots__ = ("id", "project", "reason", "author", "created_at_us", "state", "summary", "change_count", "reviewer", "reviewed_at_us", "review_revision", "comment", "files", "prune", "plan", "obstacle", "can_reject")
    ID_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    AUTHOR_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_US_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    SUMMARY_FIELD_NUMBER: _ClassVar[int]
    CHANGE_COUNT_FIELD_NUMBER: _ClassVar[int]
    REVIEWER_FIELD_NUMBER: _ClassVar[int]
    REVIEWED_AT_US_FIELD_NUMBER: _ClassVar[int]
    REVIEW_REVISION_FIELD_NUMBER: _ClassVar[int]
    COMMENT_FIELD_NUMBER: _ClassVar[int]
    FILES_FIELD_NUMBER: _ClassVar[int]
    PRUNE_FIELD_NUMBER: _ClassVar[int]
    PLAN_FIELD_NUMBER: _ClassVar[int]
    OBSTACLE_FIELD_NUMBER: _ClassVar[int]
    CAN_REJECT_FIELD_NUMBER: _ClassVar[int]
    id: int
    project: str
    reason: str
    author: str
    created_at_us: int
    state: str
    summary: str
    change_count: int
    reviewer: str
    reviewed_at_us: int
    review_revision: int
    comment: str
    files: _containers.RepeatedCompositeFieldContainer[DefinitionFile]
    prune: bool
    plan: PlanResponse
    obstacle: str
    can_reject: bool
    def __init__(self, id: _Optional[int] = ..., project: _Optional[str] = ..., reason: _Optional[str] = ..., author: _Optional[str] = ..., created_at_us: _Optional[int] = ..., state: _Optional[str] = ..., summary: _Optional[str] = ..., change_count: _Optional[int] = ..., reviewer: _Optional[str] = ..., reviewed_at_us: _Optional[int] = ..., review_revision: _Optional[int] = ..., comment: _Optional[str] = ..., files: _Optional[_Iterable[_Union[DefinitionFile, _Mapping]]] = ..., prune: _Optional[bool] = ..., plan: _Optional[_Union[PlanResponse, _Mapping]] = ..., obstacle: _Optional[str] = ..., can_reject: _Optional[bool] = ...) -> None: ...

class ListProposalsRequest(_message.Message):
    __slots__ = ("project",)
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    project: str
    def __init__(self, project: _Optional[str] = ...) -> None: ...

class ListProposalsResponse(_message.Message):
    __slots__ = ("proposals",)
    PROPOSALS_FIELD_NUMBER: _ClassVar[int]
    proposals: _containers.RepeatedCompositeFieldContainer[Proposal]
    def __init__(self, proposals: _Optional[_Iterable[_Union[Proposal, _Mapping]]] = ...) -> None: ...

class GetProposalRequest(_message.Message):
    __slots__ = ("project", "id")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    project: str
    id: int
    def __init__(self, project: _Optional[str] = ..., id: _Optional[int] = ...) -> None: ...

class ApproveProposalRequest(_message.Message):
    __slots__ = ("project", "id", "comment", "break_readers", "request_id")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    COMMENT_FIELD_NUMBER: _ClassVar[int]
    BREAK_READERS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    project: str
    id: int
    comment: str
    break_readers: bool
    request_id: bytes
    def __init__(self, project: _Optional[str] = ..., id: _Optional[int] = ..., comment: _Optional[str] = ..., break_readers: _Optional[bool] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class RejectProposalRequest(_message.Message):
    __slots__ = ("project", "id", "comment", "request_id")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    COMMENT_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    project: str
    id: int
    comment: str
    request_id: bytes
    def __init__(self, project: _Optional[str] = ..., id: _Optional[int] = ..., comment: _Optional[str] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class ManageProjectRequest(_message.Message):
    __slots__ = ("project", "files", "request_id")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    FILES_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    project: str
    files: str
    request_id: bytes
    def __init__(self, project: _Optional[str] = ..., files: _Optional[str] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class ManageProjectResponse(_message.Message):
    __slots__ = ("revision",)
    REVISION_FIELD_NUMBER: _ClassVar[int]
    revision: int
    def __init__(self, revision: _Optional[int] = ...) -> None: ...

class TrafficRequest(_message.Message):
    __slots__ = ("seconds",)
    SECONDS_FIELD_NUMBER: _ClassVar[int]
    seconds: int
    def __init__(self, seconds: _Optional[int] = ...) -> None: ...

class TrafficResponse(_message.Message):
    __slots__ = ("step_seconds", "steps", "unreachable_nodes")
    STEP_SECONDS_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    UNREACHABLE_NODES_FIELD_NUMBER: _ClassVar[int]
    step_seconds: int
    steps: _containers.RepeatedCompositeFieldContainer[TrafficStep]
    unreachable_nodes: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, step_seconds: _Optional[int] = ..., steps: _Optional[_Iterable[_Union[TrafficStep, _Mapping]]] = ..., unreachable_nodes: _Optional[_Iterable[str]] = ...) -> None: ...

class TrafficStep(_message.Message):
    __slots__ = ("at_seconds", "lookups", "writes", "rows_per_second")
    AT_SECONDS_FIELD_NUMBER: _ClassVar[int]
    LOOKUPS_FIELD_NUMBER: _ClassVar[int]
    WRITES_FIELD_NUMBER: _ClassVar[int]
    ROWS_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    at_seconds: int
    lookups: TrafficSummary
    writes: TrafficSummary
    rows_per_second: float
    def __init__(self, at_seconds: _Optional[int] = ..., lookups: _Optional[_Union[TrafficSummary, _Mapping]] = ..., writes: _Optional[_Union[TrafficSummary, _Mapping]] = ..., rows_per_second: _Optional[float] = ...) -> None: ...

class TrafficSummary(_message.Message):
    __slots__ = ("per_second", "p50_seconds", "p99_seconds")
    PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    P50_SECONDS_FIELD_NUMBER: _ClassVar[int]
    P99_SECONDS_FIELD_NUMBER: _ClassVar[int]
    per_second: float
    p50_seconds: float
    p99_seconds: float
    def __init__(self, per_second: _Optional[float] = ..., p50_seconds: _Optional[float] = ..., p99_seconds: _Optional[float] = ...) -> None: ...

class RegionHealthRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class RegionHealthResponse(_message.Message):
    __slots__ = ("region", "regions")
    REGION_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    region: str
    regions: _containers.RepeatedCompositeFieldContainer[RegionReport]
    def __init__(self, region: _Optional[str] = ..., regions: _Optional[_Iterable[_Union[RegionReport, _Mapping]]] = ...) -> None: ...

class RegionReport(_message.Message):
    __slots__ = ("name", "state", "has_answered", "nodes", "behind")
    NAME_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    HAS_ANSWERED_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    BEHIND_FIELD_NUMBER: _ClassVar[int]
    name: str
    state: str
    has_answered: bool
    nodes: _containers.RepeatedCompositeFieldContainer[RegionNode]
    behind: _containers.RepeatedCompositeFieldContainer[NodeStaleness]
    def __init__(self, name: _Optional[str] = ..., state: _Optional[str] = ..., has_answered: _Optional[bool] = ..., nodes: _Optional[_Iterable[_Union[RegionNode, _Mapping]]] = ..., behind: _Optional[_Iterable[_Union[NodeStaleness, _Mapping]]] = ...) -> None: ...

class RegionNode(_message.Message):
    __slots__ = ("name", "state", "http_address")
    NAME_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    HTTP_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    name: str
    state: str
    http_address: str
    def __init__(self, name: _Optional[str] = ..., state: _Optional[str] = ..., http_address: _Optional[str] = ...) -> None: ...

class FailureImpactRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class FailureImpactResponse(_message.Message):
    __slots__ = ("impacts",)
    IMPACTS_FIELD_NUMBER: _ClassVar[int]
    impacts: _containers.RepeatedCompositeFieldContainer[FailureImpact]
    def __init__(self, impacts: _Optional[_Iterable[_Union[FailureImpact, _Mapping]]] = ...) -> None: ...

class FailureImpact(_message.Message):
    __slots__ = ("scope", "name", "severity", "consequences")
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    SEVERITY_FIELD_NUMBER: _ClassVar[int]
    CONSEQUENCES_FIELD_NUMBER: _ClassVar[int]
    scope: str
    name: str
    severity: str
    consequences: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, scope: _Optional[str] = ..., name: _Optional[str] = ..., severity: _Optional[str] = ..., consequences: _Optional[_Iterable[str]] = ...) -> None: ...

class ViewStatsRequest(_message.Message):
    __slots__ = ("project", "view", "sample_rows", "feature_offset", "feature_limit")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    SAMPLE_ROWS_FIELD_NUMBER: _ClassVar[int]
    FEATURE_OFFSET_FIELD_NUMBER: _ClassVar[int]
    FEATURE_LIMIT_FIELD_NUMBER: _ClassVar[int]
    project: str
    view: str
    sample_rows: int
    feature_offset: int
    feature_limit: int
    def __init__(self, project: _Optional[str] = ..., view: _Optional[str] = ..., sample_rows: _Optional[int] = ..., feature_offset: _Optional[int] = ..., feature_limit: _Optional[int] = ...) -> None: ...

class ViewStatsResponse(_message.Message):
    __slots__ = ("view", "rows", "bytes", "newest_event_time_us", "is_fresh", "sampled_rows", "features", "sample", "last_write_us", "writes_last_hour", "lookups_last_hour", "warnings")
    VIEW_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    NEWEST_EVENT_TIME_US_FIELD_NUMBER: _ClassVar[int]
    IS_FRESH_FIELD_NUMBER: _ClassVar[int]
    SAMPLED_ROWS_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    SAMPLE_FIELD_NUMBER: _ClassVar[int]
    LAST_WRITE_US_FIELD_NUMBER: _ClassVar[int]
    WRITES_LAST_HOUR_FIELD_NUMBER: _ClassVar[int]
    LOOKUPS_LAST_HOUR_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    view: str
    rows: int
    bytes: int
    newest_event_time_us: int
    is_fresh: bool
    sampled_rows: int
    features: _containers.RepeatedCompositeFieldContainer[FeatureStats]
    sample: _containers.RepeatedScalarFieldContainer[str]
    last_write_us: int
    writes_last_hour: int
    lookups_last_hour: int
    warnings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, view: _Optional[str] = ..., rows: _Optional[int] = ..., bytes: _Optional[int] = ..., newest_event_time_us: _Optional[int] = ..., is_fresh: _Optional[bool] = ..., sampled_rows: _Optional[int] = ..., features: _Optional[_Iterable[_Union[FeatureStats, _Mapping]]] = ..., sample: _Optional[_Iterable[str]] = ..., last_write_us: _Optional[int] = ..., writes_last_hour: _Optional[int] = ..., lookups_last_hour: _Optional[int] = ..., warnings: _Optional[_Iterable[str]] = ...) -> None: ...

class PurgeViewRequest(_message.Message):
    __slots__ = ("project", "view")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    project: str
    view: str
    def __init__(self, project: _Optional[str] = ..., view: _Optional[str] = ...) -> None: ...

class RestoreViewFromHistoryRequest(_message.Message):
    __slots__ = ("project", "target", "as_of_us")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    TARGET_FIELD_NUMBER: _ClassVar[int]
    AS_OF_US_FIELD_NUMBER: _ClassVar[int]
    project: str
    target: str
    as_of_us: int
    def __init__(self, project: _Optional[str] = ..., target: _Optional[str] = ..., as_of_us: _Optional[int] = ...) -> None: ...

class RestoreViewProgress(_message.Message):
    __slots__ = ("rows", "is_complete")
    ROWS_FIELD_NUMBER: _ClassVar[int]
    IS_COMPLETE_FIELD_NUMBER: _ClassVar[int]
    rows: int
    is_complete: bool
    def __init__(self, rows: _Optional[int] = ..., is_complete: _Optional[bool] = ...) -> None: ...

class RestoreViewRowsRequest(_message.Message):
    __slots__ = ("project", "target", "definition", "records")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    TARGET_FIELD_NUMBER: _ClassVar[int]
    DEFINITION_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    project: str
    target: str
    definition: str
    records: bytes
    def __init__(self, project: _Optional[str] = ..., target: _Optional[str] = ..., definition: _Optional[str] = ..., records: _Optional[bytes] = ...) -> None: ...

class FeatureStats(_message.Message):
    __slots__ = ("name", "type", "null_share", "quantiles", "histogram")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    NULL_SHARE_FIELD_NUMBER: _ClassVar[int]
    QUANTILES_FIELD_NUMBER: _ClassVar[int]
    HISTOGRAM_FIELD_NUMBER: _ClassVar[int]
    name: str
    type: str
    null_share: float
    quantiles: _containers.RepeatedScalarFieldContainer[bytes]
    histogram: _containers.RepeatedCompositeFieldContainer[HistogramBin]
    def __init__(self, name: _Optional[str] = ..., type: _Optional[str] = ..., null_share: _Optional[float] = ..., quantiles: _Optional[_Iterable[bytes]] = ..., histogram: _Optional[_Iterable[_Union[HistogramBin, _Mapping]]] = ...) -> None: ...

class HistogramBin(_message.Message):
    __slots__ = ("rows", "to", "value")
    ROWS_FIELD_NUMBER: _ClassVar[int]
    FROM_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    rows: int
    to: float
    value: str
    def __init__(self, rows: _Optional[int] = ..., to: _Optional[float] = ..., value: _Optional[str] = ..., **kwargs) -> None: ...

class ErasureStatusRequest(_message.Message):
    __slots__ = ("project", "entity", "keys")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    ENTITY_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    project: str
    entity: str
    keys: _containers.RepeatedCompositeFieldContainer[KeyColumn]
    def __init__(self, project: _Optional[str] = ..., entity: _Optional[str] = ..., keys: _Optional[_Iterable[_Union[KeyColumn, _Mapping]]] = ...) -> None: ...

class LiftErasureRequest(_message.Message):
    __slots__ = ("project", "entity", "keys")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    ENTITY_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    project: str
    entity: str
    keys: _containers.RepeatedCompositeFieldContainer[KeyColumn]
    def __init__(self, project: _Optional[str] = ..., entity: _Optional[str] = ..., keys: _Optional[_Iterable[_Union[KeyColumn, _Mapping]]] = ...) -> None: ...

class LiftErasureResponse(_message.Message):
    __slots__ = ("keys", "lifted", "accepted_after_us")
    KEYS_FIELD_NUMBER: _ClassVar[int]
    LIFTED_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_AFTER_US_FIELD_NUMBER: _ClassVar[int]
    keys: int
    lifted: int
    accepted_after_us: int
    def __init__(self, keys: _Optional[int] = ..., lifted: _Optional[int] = ..., accepted_after_us: _Optional[int] = ...) -> None: ...

class ErasureStatusResponse(_message.Message):
    __slots__ = ("keys", "regions", "entities_not_erased")
    KEYS_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    ENTITIES_NOT_ERASED_FIELD_NUMBER: _ClassVar[int]
    keys: int
    regions: _containers.RepeatedCompositeFieldContainer[RegionErasureStatus]
    entities_not_erased: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, keys: _Optional[int] = ..., regions: _Optional[_Iterable[_Union[RegionErasureStatus, _Mapping]]] = ..., entities_not_erased: _Optional[_Iterable[str]] = ...) -> None: ...

class RegionErasureStatus(_message.Message):
    __slots__ = ("region", "listed", "unreadable", "removed_from_disks", "removed_from_history", "erased_at_us", "due_at_us", "is_overdue", "erased_from_topics_at_us", "problem", "views_awaiting_build")
    REGION_FIELD_NUMBER: _ClassVar[int]
    LISTED_FIELD_NUMBER: _ClassVar[int]
    UNREADABLE_FIELD_NUMBER: _ClassVar[int]
    REMOVED_FROM_DISKS_FIELD_NUMBER: _ClassVar[int]
    REMOVED_FROM_HISTORY_FIELD_NUMBER: _ClassVar[int]
    ERASED_AT_US_FIELD_NUMBER: _ClassVar[int]
    DUE_AT_US_FIELD_NUMBER: _ClassVar[int]
    IS_OVERDUE_FIELD_NUMBER: _ClassVar[int]
    ERASED_FROM_TOPICS_AT_US_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    VIEWS_AWAITING_BUILD_FIELD_NUMBER: _ClassVar[int]
    region: str
    listed: int
    unreadable: int
    removed_from_disks: int
    removed_from_history: int
    erased_at_us: int
    due_at_us: int
    is_overdue: bool
    erased_from_topics_at_us: int
    problem: str
    views_awaiting_build: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, region: _Optional[str] = ..., listed: _Optional[int] = ..., unreadable: _Optional[int] = ..., removed_from_disks: _Optional[int] = ..., removed_from_history: _Optional[int] = ..., erased_at_us: _Optional[int] = ..., due_at_us: _Optional[int] = ..., is_overdue: _Optional[bool] = ..., erased_from_topics_at_us: _Optional[int] = ..., problem: _Optional[str] = ..., views_awaiting_build: _Optional[_Iterable[str]] = ...) -> None: ...

class HistoryStatusRequest(_message.Message):
    __slots__ = ("project",)
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    project: str
    def __init__(self, project: _Optional[str] = ...) -> None: ...

class FlushHistoryRequest(_message.Message):
    __slots__ = ("project", "through_us", "tables")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    THROUGH_US_FIELD_NUMBER: _ClassVar[int]
    TABLES_FIELD_NUMBER: _ClassVar[int]
    project: str
    through_us: int
    tables: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, project: _Optional[str] = ..., through_us: _Optional[int] = ..., tables: _Optional[_Iterable[str]] = ...) -> None: ...

class SharedTable(_message.Message):
    __slots__ = ("region", "path", "is_read_by_gateway")
    REGION_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    IS_READ_BY_GATEWAY_FIELD_NUMBER: _ClassVar[int]
    region: str
    path: str
    is_read_by_gateway: bool
    def __init__(self, region: _Optional[str] = ..., path: _Optional[str] = ..., is_read_by_gateway: _Optional[bool] = ...) -> None: ...

class ShareHistoryTableRequest(_message.Message):
    __slots__ = ("project", "table")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    TABLE_FIELD_NUMBER: _ClassVar[int]
    project: str
    table: SharedTable
    def __init__(self, project: _Optional[str] = ..., table: _Optional[_Union[SharedTable, _Mapping]] = ...) -> None: ...

class ShareHistoryTableResponse(_message.Message):
    __slots__ = ("table", "log", "has_urls", "committed_transactions")
    class CommittedTransactionsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    TABLE_FIELD_NUMBER: _ClassVar[int]
    LOG_FIELD_NUMBER: _ClassVar[int]
    HAS_URLS_FIELD_NUMBER: _ClassVar[int]
    COMMITTED_TRANSACTIONS_FIELD_NUMBER: _ClassVar[int]
    table: SharedTable
    log: _containers.RepeatedCompositeFieldContainer[SharedLogFile]
    has_urls: bool
    committed_transactions: _containers.ScalarMap[str, int]
    def __init__(self, table: _Optional[_Union[SharedTable, _Mapping]] = ..., log: _Optional[_Iterable[_Union[SharedLogFile, _Mapping]]] = ..., has_urls: _Optional[bool] = ..., committed_transactions: _Optional[_Mapping[str, int]] = ...) -> None: ...

class SharedLogFile(_message.Message):
    __slots__ = ("name", "size", "content")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    CONTENT_FIELD_NUMBER: _ClassVar[int]
    name: str
    size: int
    content: bytes
    def __init__(self, name: _Optional[str] = ..., size: _Optional[int] = ..., content: _Optional[bytes] = ...) -> None: ...

class SignHistoryFilesRequest(_message.Message):
    __slots__ = ("project", "table", "names")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    TABLE_FIELD_NUMBER: _ClassVar[int]
    NAMES_FIELD_NUMBER: _ClassVar[int]
    project: str
    table: SharedTable
    names: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, project: _Optional[str] = ..., table: _Optional[_Union[SharedTable, _Mapping]] = ..., names: _Optional[_Iterable[str]] = ...) -> None: ...

class SignHistoryFilesResponse(_message.Message):
    __slots__ = ("urls", "lifetime_seconds")
    URLS_FIELD_NUMBER: _ClassVar[int]
    LIFETIME_SECONDS_FIELD_NUMBER: _ClassVar[int]
    urls: _containers.RepeatedScalarFieldContainer[str]
    lifetime_seconds: int
    def __init__(self, urls: _Optional[_Iterable[str]] = ..., lifetime_seconds: _Optional[int] = ...) -> None: ...

class ReadHistoryFileRequest(_message.Message):
    __slots__ = ("project", "table", "name", "offset", "length")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    TABLE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    LENGTH_FIELD_NUMBER: _ClassVar[int]
    project: str
    table: SharedTable
    name: str
    offset: int
    length: int
    def __init__(self, project: _Optional[str] = ..., table: _Optional[_Union[SharedTable, _Mapping]] = ..., name: _Optional[str] = ..., offset: _Optional[int] = ..., length: _Optional[int] = ...) -> None: ...

class ReadHistoryFileResponse(_message.Message):
    __slots__ = ("content",)
    CONTENT_FIELD_NUMBER: _ClassVar[int]
    content: bytes
    def __init__(self, content: _Optional[bytes] = ...) -> None: ...

class HistoryStatusResponse(_message.Message):
    __slots__ = ("region", "now_us", "regions", "tables", "cluster_id", "has_one_clock", "shardings")
    class ShardingsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: ViewSharding
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[ViewSharding, _Mapping]] = ...) -> None: ...
    REGION_FIELD_NUMBER: _ClassVar[int]
    NOW_US_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    TABLES_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    HAS_ONE_CLOCK_FIELD_NUMBER: _ClassVar[int]
    SHARDINGS_FIELD_NUMBER: _ClassVar[int]
    region: str
    now_us: int
    regions: _containers.RepeatedCompositeFieldContainer[HistoryRegion]
    tables: _containers.RepeatedCompositeFieldContainer[HistoryTable]
    cluster_id: str
    has_one_clock: bool
    shardings: _containers.MessageMap[str, ViewSharding]
    def __init__(self, region: _Optional[str] = ..., now_us: _Optional[int] = ..., regions: _Optional[_Iterable[_Union[HistoryRegion, _Mapping]]] = ..., tables: _Optional[_Iterable[_Union[HistoryTable, _Mapping]]] = ..., cluster_id: _Optional[str] = ..., has_one_clock: _Optional[bool] = ..., shardings: _Optional[_Mapping[str, ViewSharding]] = ...) -> None: ...

class ViewSharding(_message.Message):
    __slots__ = ("seed", "project_id", "shard_by", "first_shard", "shard_count", "since_us")
    SEED_FIELD_NUMBER: _ClassVar[int]
    PROJECT_ID_FIELD_NUMBER: _ClassVar[int]
    SHARD_BY_FIELD_NUMBER: _ClassVar[int]
    FIRST_SHARD_FIELD_NUMBER: _ClassVar[int]
    SHARD_COUNT_FIELD_NUMBER: _ClassVar[int]
    SINCE_US_FIELD_NUMBER: _ClassVar[int]
    seed: int
    project_id: int
    shard_by: _containers.RepeatedScalarFieldContainer[int]
    first_shard: int
    shard_count: int
    since_us: int
    def __init__(self, seed: _Optional[int] = ..., project_id: _Optional[int] = ..., shard_by: _Optional[_Iterable[int]] = ..., first_shard: _Optional[int] = ..., shard_count: _Optional[int] = ..., since_us: _Optional[int] = ...) -> None: ...

class HistoryRegion(_message.Message):
    __slots__ = ("name", "id", "is_writing", "url", "endpoint", "complete_through_us", "problem", "arrived_through_us", "is_removed", "is_copying", "store_epoch", "scope", "maintenance_problem", "is_fully_archived")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    IS_WRITING_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    ENDPOINT_FIELD_NUMBER: _ClassVar[int]
    COMPLETE_THROUGH_US_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    ARRIVED_THROUGH_US_FIELD_NUMBER: _ClassVar[int]
    IS_REMOVED_FIELD_NUMBER: _ClassVar[int]
    IS_COPYING_FIELD_NUMBER: _ClassVar[int]
    STORE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    MAINTENANCE_PROBLEM_FIELD_NUMBER: _ClassVar[int]
    IS_FULLY_ARCHIVED_FIELD_NUMBER: _ClassVar[int]
    name: str
    id: int
    is_writing: bool
    url: str
    endpoint: str
    complete_through_us: int
    problem: str
    arrived_through_us: int
    is_removed: bool
    is_copying: bool
    store_epoch: int
    scope: str
    maintenance_problem: str
    is_fully_archived: bool
    def __init__(self, name: _Optional[str] = ..., id: _Optional[int] = ..., is_writing: _Optional[bool] = ..., url: _Optional[str] = ..., endpoint: _Optional[str] = ..., complete_through_us: _Optional[int] = ..., problem: _Optional[str] = ..., arrived_through_us: _Optional[int] = ..., is_removed: _Optional[bool] = ..., is_copying: _Optional[bool] = ..., store_epoch: _Optional[int] = ..., scope: _Optional[str] = ..., maintenance_problem: _Optional[str] = ..., is_fully_archived: _Optional[bool] = ...) -> None: ...

class HistoryTable(_message.Message):
    __slots__ = ("project", "view", "version", "url", "regions")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    project: str
    view: str
    version: int
    url: str
    regions: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, project: _Optional[str] = ..., view: _Optional[str] = ..., version: _Optional[int] = ..., url: _Optional[str] = ..., regions: _Optional[_Iterable[str]] = ...) -> None: ...

class DescribeTrainingSetRequest(_message.Message):
    __slots__ = ("project", "service", "features", "plan_version", "definitions")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    PLAN_VERSION_FIELD_NUMBER: _ClassVar[int]
    DEFINITIONS_FIELD_NUMBER: _ClassVar[int]
    project: str
    service: str
    features: _containers.RepeatedScalarFieldContainer[str]
    plan_version: int
    definitions: _containers.RepeatedCompositeFieldContainer[DefinitionFile]
    def __init__(self, project: _Optional[str] = ..., service: _Optional[str] = ..., features: _Optional[_Iterable[str]] = ..., plan_version: _Optional[int] = ..., definitions: _Optional[_Iterable[_Union[DefinitionFile, _Mapping]]] = ...) -> None: ...

class DescribeTrainingSetResponse(_message.Message):
    __slots__ = ("views", "columns", "request", "plan_version", "computed", "expression_steps")
    VIEWS_FIELD_NUMBER: _ClassVar[int]
    COLUMNS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    PLAN_VERSION_FIELD_NUMBER: _ClassVar[int]
    COMPUTED_FIELD_NUMBER: _ClassVar[int]
    EXPRESSION_STEPS_FIELD_NUMBER: _ClassVar[int]
    views: _containers.RepeatedCompositeFieldContainer[TrainingView]
    columns: _containers.RepeatedCompositeFieldContainer[TrainingColumn]
    request: _containers.RepeatedCompositeFieldContainer[TrainingColumn]
    plan_version: int
    computed: _containers.RepeatedCompositeFieldContainer[TrainingColumn]
    expression_steps: _containers.RepeatedCompositeFieldContainer[ExpressionStep]
    def __init__(self, views: _Optional[_Iterable[_Union[TrainingView, _Mapping]]] = ..., columns: _Optional[_Iterable[_Union[TrainingColumn, _Mapping]]] = ..., request: _Optional[_Iterable[_Union[TrainingColumn, _Mapping]]] = ..., plan_version: _Optional[int] = ..., computed: _Optional[_Iterable[_Union[TrainingColumn, _Mapping]]] = ..., expression_steps: _Optional[_Iterable[_Union[ExpressionStep, _Mapping]]] = ...) -> None: ...

class ExpressionStep(_message.Message):
    __slots__ = ("operator", "type", "operands", "input", "bool_value", "integer_value", "float_value", "string_value", "bytes_value", "timestamp_us")
    OPERATOR_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    OPERANDS_FIELD_NUMBER: _ClassVar[int]
    INPUT_FIELD_NUMBER: _ClassVar[int]
    BOOL_VALUE_FIELD_NUMBER: _ClassVar[int]
    INTEGER_VALUE_FIELD_NUMBER: _ClassVar[int]
    FLOAT_VALUE_FIELD_NUMBER: _ClassVar[int]
    STRING_VALUE_FIELD_NUMBER: _ClassVar[int]
    BYTES_VALUE_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMP_US_FIELD_NUMBER: _ClassVar[int]
    operator: str
    type: str
    operands: _containers.RepeatedScalarFieldContainer[int]
    input: str
    bool_value: bool
    integer_value: int
    float_value: float
    string_value: str
    bytes_value: bytes
    timestamp_us: int
    def __init__(self, operator: _Optional[str] = ..., type: _Optional[str] = ..., operands: _Optional[_Iterable[int]] = ..., input: _Optional[str] = ..., bool_value: _Optional[bool] = ..., integer_value: _Optional[int] = ..., float_value: _Optional[float] = ..., string_value: _Optional[str] = ..., bytes_value: _Optional[bytes] = ..., timestamp_us: _Optional[int] = ...) -> None: ...

class TrainingView(_message.Message):
    __slots__ = ("name", "id", "path", "keys", "ttl_us", "regions", "residency", "switches", "role", "events", "owner_columns", "purges", "other_ttls", "restore", "stream", "restore_without_history", "backfills")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    TTL_US_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    RESIDENCY_FIELD_NUMBER: _ClassVar[int]
    SWITCHES_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    OWNER_COLUMNS_FIELD_NUMBER: _ClassVar[int]
    PURGES_FIELD_NUMBER: _ClassVar[int]
    OTHER_TTLS_FIELD_NUMBER: _ClassVar[int]
    RESTORE_FIELD_NUMBER: _ClassVar[int]
    STREAM_FIELD_NUMBER: _ClassVar[int]
    RESTORE_WITHOUT_HISTORY_FIELD_NUMBER: _ClassVar[int]
    BACKFILLS_FIELD_NUMBER: _ClassVar[int]
    name: str
    id: int
    path: str
    keys: _containers.RepeatedCompositeFieldContainer[TrainingKey]
    ttl_us: int
    regions: _containers.RepeatedScalarFieldContainer[str]
    residency: int
    switches: _containers.RepeatedCompositeFieldContainer[TrainingSwitch]
    role: str
    events: TrainingEvents
    owner_columns: _containers.RepeatedScalarFieldContainer[str]
    purges: _containers.RepeatedCompositeFieldContainer[TrainingPurge]
    other_ttls: _containers.RepeatedCompositeFieldContainer[TrainingPeriod]
    restore: TrainingRestore
    stream: TrainingStream
    restore_without_history: TrainingPeriod
    backfills: TrainingBackfills
    def __init__(self, name: _Optional[str] = ..., id: _Optional[int] = ..., path: _Optional[str] = ..., keys: _Optional[_Iterable[_Union[TrainingKey, _Mapping]]] = ..., ttl_us: _Optional[int] = ..., regions: _Optional[_Iterable[str]] = ..., residency: _Optional[int] = ..., switches: _Optional[_Iterable[_Union[TrainingSwitch, _Mapping]]] = ..., role: _Optional[str] = ..., events: _Optional[_Union[TrainingEvents, _Mapping]] = ..., owner_columns: _Optional[_Iterable[str]] = ..., purges: _Optional[_Iterable[_Union[TrainingPurge, _Mapping]]] = ..., other_ttls: _Optional[_Iterable[_Union[TrainingPeriod, _Mapping]]] = ..., restore: _Optional[_Union[TrainingRestore, _Mapping]] = ..., stream: _Optional[_Union[TrainingStream, _Mapping]] = ..., restore_without_history: _Optional[_Union[TrainingPeriod, _Mapping]] = ..., backfills: _Optional[_Union[TrainingBackfills, _Mapping]] = ...) -> None: ...

class TrainingBackfills(_message.Message):
    __slots__ = ("last_id", "void", "replacing", "periods")
    LAST_ID_FIELD_NUMBER: _ClassVar[int]
    VOID_FIELD_NUMBER: _ClassVar[int]
    REPLACING_FIELD_NUMBER: _ClassVar[int]
    PERIODS_FIELD_NUMBER: _ClassVar[int]
    last_id: int
    void: _containers.RepeatedScalarFieldContainer[int]
    replacing: _containers.RepeatedScalarFieldContainer[int]
    periods: _containers.RepeatedCompositeFieldContainer[ReplacedPeriod]
    def __init__(self, last_id: _Optional[int] = ..., void: _Optional[_Iterable[int]] = ..., replacing: _Optional[_Iterable[int]] = ..., periods: _Optional[_Iterable[_Union[ReplacedPeriod, _Mapping]]] = ...) -> None: ...

class ReplacedPeriod(_message.Message):
    __slots__ = ("start_us", "end_us", "id")
    START_US_FIELD_NUMBER: _ClassVar[int]
    END_US_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    start_us: int
    end_us: int
    id: int
    def __init__(self, start_us: _Optional[int] = ..., end_us: _Optional[int] = ..., id: _Optional[int] = ...) -> None: ...

class TrainingStream(_message.Message):
    __slots__ = ("name", "lookups_path", "fields_added_at_us", "loads", "builds", "erasure_rules", "since_us", "inherited_before_us", "event_id", "max_late_us", "ids_since_us")
    class FieldsAddedAtUsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    NAME_FIELD_NUMBER: _ClassVar[int]
    LOOKUPS_PATH_FIELD_NUMBER: _ClassVar[int]
    FIELDS_ADDED_AT_US_FIELD_NUMBER: _ClassVar[int]
    LOADS_FIELD_NUMBER: _ClassVar[int]
    BUILDS_FIELD_NUMBER: _ClassVar[int]
    ERASURE_RULES_FIELD_NUMBER: _ClassVar[int]
    SINCE_US_FIELD_NUMBER: _ClassVar[int]
    INHERITED_BEFORE_US_FIELD_NUMBER: _ClassVar[int]
    EVENT_ID_FIELD_NUMBER: _ClassVar[int]
    MAX_LATE_US_FIELD_NUMBER: _ClassVar[int]
    IDS_SINCE_US_FIELD_NUMBER: _ClassVar[int]
    name: str
    lookups_path: str
    fields_added_at_us: _containers.ScalarMap[str, int]
    loads: _containers.RepeatedCompositeFieldContainer[TrainingLoad]
    builds: _containers.RepeatedCompositeFieldContainer[TrainingBuild]
    erasure_rules: _containers.RepeatedCompositeFieldContainer[TrainingErasureRule]
    since_us: int
    inherited_before_us: int
    event_id: str
    max_late_us: int
    ids_since_us: int
    def __init__(self, name: _Optional[str] = ..., lookups_path: _Optional[str] = ..., fields_added_at_us: _Optional[_Mapping[str, int]] = ..., loads: _Optional[_Iterable[_Union[TrainingLoad, _Mapping]]] = ..., builds: _Optional[_Iterable[_Union[TrainingBuild, _Mapping]]] = ..., erasure_rules: _Optional[_Iterable[_Union[TrainingErasureRule, _Mapping]]] = ..., since_us: _Optional[int] = ..., inherited_before_us: _Optional[int] = ..., event_id: _Optional[str] = ..., max_late_us: _Optional[int] = ..., ids_since_us: _Optional[int] = ...) -> None: ...

class TrainingLoad(_message.Message):
    __slots__ = ("id", "start_us", "end_us", "known_after_us", "event_count", "written_before_us", "abandoned_parts", "completed_at", "undone_at", "has_known_times", "holes", "known_at_us")
    ID_FIELD_NUMBER: _ClassVar[int]
    START_US_FIELD_NUMBER: _ClassVar[int]
    END_US_FIELD_NUMBER: _ClassVar[int]
    KNOWN_AFTER_US_FIELD_NUMBER: _ClassVar[int]
    EVENT_COUNT_FIELD_NUMBER: _ClassVar[int]
    WRITTEN_BEFORE_US_FIELD_NUMBER: _ClassVar[int]
    ABANDONED_PARTS_FIELD_NUMBER: _ClassVar[int]
    COMPLETED_AT_FIELD_NUMBER: _ClassVar[int]
    UNDONE_AT_FIELD_NUMBER: _ClassVar[int]
    HAS_KNOWN_TIMES_FIELD_NUMBER: _ClassVar[int]
    HOLES_FIELD_NUMBER: _ClassVar[int]
    KNOWN_AT_US_FIELD_NUMBER: _ClassVar[int]
    id: int
    start_us: int
    end_us: int
    known_after_us: int
    event_count: int
    written_before_us: int
    abandoned_parts: _containers.RepeatedScalarFieldContainer[int]
    completed_at: int
    undone_at: int
    has_known_times: bool
    holes: _containers.RepeatedCompositeFieldContainer[LoadHole]
    known_at_us: int
    def __init__(self, id: _Optional[int] = ..., start_us: _Optional[int] = ..., end_us: _Optional[int] = ..., known_after_us: _Optional[int] = ..., event_count: _Optional[int] = ..., written_before_us: _Optional[int] = ..., abandoned_parts: _Optional[_Iterable[int]] = ..., completed_at: _Optional[int] = ..., undone_at: _Optional[int] = ..., has_known_times: _Optional[bool] = ..., holes: _Optional[_Iterable[_Union[LoadHole, _Mapping]]] = ..., known_at_us: _Optional[int] = ...) -> None: ...

class TrainingBuild(_message.Message):
    __slots__ = ("at_us", "revision", "built_from", "corrected_features", "may_have_erased_values", "may_lack_events", "began_at_us", "has_full_precision")
    AT_US_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    BUILT_FROM_FIELD_NUMBER: _ClassVar[int]
    CORRECTED_FEATURES_FIELD_NUMBER: _ClassVar[int]
    MAY_HAVE_ERASED_VALUES_FIELD_NUMBER: _ClassVar[int]
    MAY_LACK_EVENTS_FIELD_NUMBER: _ClassVar[int]
    BEGAN_AT_US_FIELD_NUMBER: _ClassVar[int]
    HAS_FULL_PRECISION_FIELD_NUMBER: _ClassVar[int]
    at_us: int
    revision: int
    built_from: int
    corrected_features: _containers.RepeatedScalarFieldContainer[str]
    may_have_erased_values: bool
    may_lack_events: bool
    began_at_us: int
    has_full_precision: bool
    def __init__(self, at_us: _Optional[int] = ..., revision: _Optional[int] = ..., built_from: _Optional[int] = ..., corrected_features: _Optional[_Iterable[str]] = ..., may_have_erased_values: _Optional[bool] = ..., may_lack_events: _Optional[bool] = ..., began_at_us: _Optional[int] = ..., has_full_precision: _Optional[bool] = ...) -> None: ...

class TrainingErasureRule(_message.Message):
    __slots__ = ("entity", "key_fields", "blanked_fields")
    ENTITY_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELDS_FIELD_NUMBER: _ClassVar[int]
    BLANKED_FIELDS_FIELD_NUMBER: _ClassVar[int]
    entity: str
    key_fields: _containers.RepeatedScalarFieldContainer[str]
    blanked_fields: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, entity: _Optional[str] = ..., key_fields: _Optional[_Iterable[str]] = ..., blanked_fields: _Optional[_Iterable[str]] = ...) -> None: ...

class TrainingRestore(_message.Message):
    __slots__ = ("at_us", "transactions")
    AT_US_FIELD_NUMBER: _ClassVar[int]
    TRANSACTIONS_FIELD_NUMBER: _ClassVar[int]
    at_us: int
    transactions: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, at_us: _Optional[int] = ..., transactions: _Optional[_Iterable[str]] = ...) -> None: ...

class TrainingPurge(_message.Message):
    __slots__ = ("at_us", "purged_before_us")
    AT_US_FIELD_NUMBER: _ClassVar[int]
    PURGED_BEFORE_US_FIELD_NUMBER: _ClassVar[int]
    at_us: int
    purged_before_us: int
    def __init__(self, at_us: _Optional[int] = ..., purged_before_us: _Optional[int] = ...) -> None: ...

class TrainingPeriod(_message.Message):
    __slots__ = ("since_us", "until_us")
    SINCE_US_FIELD_NUMBER: _ClassVar[int]
    UNTIL_US_FIELD_NUMBER: _ClassVar[int]
    since_us: int
    until_us: int
    def __init__(self, since_us: _Optional[int] = ..., until_us: _Optional[int] = ...) -> None: ...

class TrainingEvents(_message.Message):
    __slots__ = ("fields", "max_future_us", "known_after_us", "has_plain_float_sums", "has_full_precision", "expressions")
    class FieldsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class ExpressionsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: FieldExpression
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[FieldExpression, _Mapping]] = ...) -> None: ...
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    MAX_FUTURE_US_FIELD_NUMBER: _ClassVar[int]
    KNOWN_AFTER_US_FIELD_NUMBER: _ClassVar[int]
    HAS_PLAIN_FLOAT_SUMS_FIELD_NUMBER: _ClassVar[int]
    HAS_FULL_PRECISION_FIELD_NUMBER: _ClassVar[int]
    EXPRESSIONS_FIELD_NUMBER: _ClassVar[int]
    fields: _containers.ScalarMap[str, str]
    max_future_us: int
    known_after_us: int
    has_plain_float_sums: bool
    has_full_precision: bool
    expressions: _containers.MessageMap[str, FieldExpression]
    def __init__(self, fields: _Optional[_Mapping[str, str]] = ..., max_future_us: _Optional[int] = ..., known_after_us: _Optional[int] = ..., has_plain_float_sums: _Optional[bool] = ..., has_full_precision: _Optional[bool] = ..., expressions: _Optional[_Mapping[str, FieldExpression]] = ...) -> None: ...

class FieldExpression(_message.Message):
    __slots__ = ("text", "inputs")
    TEXT_FIELD_NUMBER: _ClassVar[int]
    INPUTS_FIELD_NUMBER: _ClassVar[int]
    text: str
    inputs: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, text: _Optional[str] = ..., inputs: _Optional[_Iterable[str]] = ...) -> None: ...

class PlanStep(_message.Message):
    __slots__ = ("operation", "operands", "events")
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    OPERANDS_FIELD_NUMBER: _ClassVar[int]
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    operation: PlanOperation
    operands: _containers.RepeatedScalarFieldContainer[int]
    events: WindowEvents
    def __init__(self, operation: _Optional[_Union[PlanOperation, str]] = ..., operands: _Optional[_Iterable[int]] = ..., events: _Optional[_Union[WindowEvents, _Mapping]] = ...) -> None: ...

class WindowEvents(_message.Message):
    __slots__ = ("field", "window_us", "hop_us", "conditions", "n", "list_fields", "p", "half_life_us", "epoch_half_lives")
    FIELD_FIELD_NUMBER: _ClassVar[int]
    WINDOW_US_FIELD_NUMBER: _ClassVar[int]
    HOP_US_FIELD_NUMBER: _ClassVar[int]
    CONDITIONS_FIELD_NUMBER: _ClassVar[int]
    N_FIELD_NUMBER: _ClassVar[int]
    LIST_FIELDS_FIELD_NUMBER: _ClassVar[int]
    P_FIELD_NUMBER: _ClassVar[int]
    HALF_LIFE_US_FIELD_NUMBER: _ClassVar[int]
    EPOCH_HALF_LIVES_FIELD_NUMBER: _ClassVar[int]
    field: str
    window_us: int
    hop_us: int
    conditions: _containers.RepeatedCompositeFieldContainer[EventCondition]
    n: int
    list_fields: _containers.RepeatedScalarFieldContainer[str]
    p: float
    half_life_us: int
    epoch_half_lives: int
    def __init__(self, field: _Optional[str] = ..., window_us: _Optional[int] = ..., hop_us: _Optional[int] = ..., conditions: _Optional[_Iterable[_Union[EventCondition, _Mapping]]] = ..., n: _Optional[int] = ..., list_fields: _Optional[_Iterable[str]] = ..., p: _Optional[float] = ..., half_life_us: _Optional[int] = ..., epoch_half_lives: _Optional[int] = ...) -> None: ...

class EventCondition(_message.Message):
    __slots__ = ("field", "strings", "integers", "floats", "comparison")
    FIELD_FIELD_NUMBER: _ClassVar[int]
    STRINGS_FIELD_NUMBER: _ClassVar[int]
    INTEGERS_FIELD_NUMBER: _ClassVar[int]
    FLOATS_FIELD_NUMBER: _ClassVar[int]
    COMPARISON_FIELD_NUMBER: _ClassVar[int]
    field: str
    strings: _containers.RepeatedScalarFieldContainer[str]
    integers: _containers.RepeatedScalarFieldContainer[int]
    floats: _containers.RepeatedScalarFieldContainer[bytes]
    comparison: EventComparison
    def __init__(self, field: _Optional[str] = ..., strings: _Optional[_Iterable[str]] = ..., integers: _Optional[_Iterable[int]] = ..., floats: _Optional[_Iterable[bytes]] = ..., comparison: _Optional[_Union[EventComparison, str]] = ...) -> None: ...

class TrainingSwitch(_message.Message):
    __slots__ = ("generation", "at_us", "revision")
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    AT_US_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    generation: int
    at_us: int
    revision: int
    def __init__(self, generation: _Optional[int] = ..., at_us: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class BeginReplacementRequest(_message.Message):
    __slots__ = ("project", "view", "lease_seconds", "request_id")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    LEASE_SECONDS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    project: str
    view: str
    lease_seconds: int
    request_id: bytes
    def __init__(self, project: _Optional[str] = ..., view: _Optional[str] = ..., lease_seconds: _Optional[int] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class BeginReplacementResponse(_message.Message):
    __slots__ = ("target",)
    TARGET_FIELD_NUMBER: _ClassVar[int]
    target: str
    def __init__(self, target: _Optional[str] = ...) -> None: ...

class RenewReplacementRequest(_message.Message):
    __slots__ = ("project", "target")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    TARGET_FIELD_NUMBER: _ClassVar[int]
    project: str
    target: str
    def __init__(self, project: _Optional[str] = ..., target: _Optional[str] = ...) -> None: ...

class CompleteReplacementRequest(_message.Message):
    __slots__ = ("project", "target", "allow_smaller", "token")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    TARGET_FIELD_NUMBER: _ClassVar[int]
    ALLOW_SMALLER_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    project: str
    target: str
    allow_smaller: bool
    token: bytes
    def __init__(self, project: _Optional[str] = ..., target: _Optional[str] = ..., allow_smaller: _Optional[bool] = ..., token: _Optional[bytes] = ...) -> None: ...

class CompleteReplacementResponse(_message.Message):
    __slots__ = ("revision", "rows", "previous_rows", "token")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_ROWS_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    revision: int
    rows: int
    previous_rows: int
    token: bytes
    def __init__(self, revision: _Optional[int] = ..., rows: _Optional[int] = ..., previous_rows: _Optional[int] = ..., token: _Optional[bytes] = ...) -> None: ...

class CancelReplacementRequest(_message.Message):
    __slots__ = ("project", "view")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    project: str
    view: str
    def __init__(self, project: _Optional[str] = ..., view: _Optional[str] = ...) -> None: ...

class UndoReplacementRequest(_message.Message):
    __slots__ = ("project", "view", "request_id", "break_readers", "backfill")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    BREAK_READERS_FIELD_NUMBER: _ClassVar[int]
    BACKFILL_FIELD_NUMBER: _ClassVar[int]
    project: str
    view: str
    request_id: bytes
    break_readers: bool
    backfill: int
    def __init__(self, project: _Optional[str] = ..., view: _Optional[str] = ..., request_id: _Optional[bytes] = ..., break_readers: _Optional[bool] = ..., backfill: _Optional[int] = ...) -> None: ...

class ReplacementResponse(_message.Message):
    __slots__ = ("revision", "undone_backfill")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    UNDONE_BACKFILL_FIELD_NUMBER: _ClassVar[int]
    revision: int
    undone_backfill: int
    def __init__(self, revision: _Optional[int] = ..., undone_backfill: _Optional[int] = ...) -> None: ...

class TrainingKey(_message.Message):
    __slots__ = ("name", "type", "table_column", "feature", "event_field")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    TABLE_COLUMN_FIELD_NUMBER: _ClassVar[int]
    FEATURE_FIELD_NUMBER: _ClassVar[int]
    EVENT_FIELD_FIELD_NUMBER: _ClassVar[int]
    name: str
    type: str
    table_column: str
    feature: str
    event_field: str
    def __init__(self, name: _Optional[str] = ..., type: _Optional[str] = ..., table_column: _Optional[str] = ..., feature: _Optional[str] = ..., event_field: _Optional[str] = ...) -> None: ...

class TrainingColumn(_message.Message):
    __slots__ = ("name", "view", "table_column", "type", "stored_type", "default_json", "default_for_null", "categories", "feature", "steps", "other_defaults", "lacks_inherited_events", "is_hidden", "expression_step")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    TABLE_COLUMN_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    STORED_TYPE_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_JSON_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_FOR_NULL_FIELD_NUMBER: _ClassVar[int]
    CATEGORIES_FIELD_NUMBER: _ClassVar[int]
    FEATURE_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    OTHER_DEFAULTS_FIELD_NUMBER: _ClassVar[int]
    LACKS_INHERITED_EVENTS_FIELD_NUMBER: _ClassVar[int]
    IS_HIDDEN_FIELD_NUMBER: _ClassVar[int]
    EXPRESSION_STEP_FIELD_NUMBER: _ClassVar[int]
    name: str
    view: int
    table_column: str
    type: str
    stored_type: str
    default_json: str
    default_for_null: bool
    categories: _containers.RepeatedScalarFieldContainer[str]
    feature: str
    steps: _containers.RepeatedCompositeFieldContainer[PlanStep]
    other_defaults: _containers.RepeatedCompositeFieldContainer[TrainingPeriod]
    lacks_inherited_events: bool
    is_hidden: bool
    expression_step: int
    def __init__(self, name: _Optional[str] = ..., view: _Optional[int] = ..., table_column: _Optional[str] = ..., type: _Optional[str] = ..., stored_type: _Optional[str] = ..., default_json: _Optional[str] = ..., default_for_null: _Optional[bool] = ..., categories: _Optional[_Iterable[str]] = ..., feature: _Optional[str] = ..., steps: _Optional[_Iterable[_Union[PlanStep, _Mapping]]] = ..., other_defaults: _Optional[_Iterable[_Union[TrainingPeriod, _Mapping]]] = ..., lacks_inherited_events: _Optional[bool] = ..., is_hidden: _Optional[bool] = ..., expression_step: _Optional[int] = ...) -> None: ...

class ListWorkersRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListWorkersResponse(_message.Message):
    __slots__ = ("workers", "unreachable_nodes")
    WORKERS_FIELD_NUMBER: _ClassVar[int]
    UNREACHABLE_NODES_FIELD_NUMBER: _ClassVar[int]
    workers: _containers.RepeatedCompositeFieldContainer[WorkerStatus]
    unreachable_nodes: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, workers: _Optional[_Iterable[_Union[WorkerStatus, _Mapping]]] = ..., unreachable_nodes: _Optional[_Iterable[str]] = ...) -> None: ...

class WorkerStatus(_message.Message):
    __slots__ = ("node", "name", "state", "restarts", "errors", "last_error", "last_error_age_seconds")
    NODE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    RESTARTS_FIELD_NUMBER: _ClassVar[int]
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    LAST_ERROR_FIELD_NUMBER: _ClassVar[int]
    LAST_ERROR_AGE_SECONDS_FIELD_NUMBER: _ClassVar[int]
    node: str
    name: str
    state: str
    restarts: int
    errors: int
    last_error: str
    last_error_age_seconds: float
    def __init__(self, node: _Optional[str] = ..., name: _Optional[str] = ..., state: _Optional[str] = ..., restarts: _Optional[int] = ..., errors: _Optional[int] = ..., last_error: _Optional[str] = ..., last_error_age_seconds: _Optional[float] = ...) -> None: ...

class ListSourcesRequest(_message.Message):
    __slots__ = ("project",)
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    project: str
    def __init__(self, project: _Optional[str] = ...) -> None: ...

class ListSourcesResponse(_message.Message):
    __slots__ = ("region", "sources")
    REGION_FIELD_NUMBER: _ClassVar[int]
    SOURCES_FIELD_NUMBER: _ClassVar[int]
    region: str
    sources: _containers.RepeatedCompositeFieldContainer[SourceStatus]
    def __init__(self, region: _Optional[str] = ..., sources: _Optional[_Iterable[_Union[SourceStatus, _Mapping]]] = ...) -> None: ...

class SourceStatus(_message.Message):
    __slots__ = ("project", "name", "topic", "region", "state", "reason", "views", "partitions", "lag_records", "lag_seconds", "records_per_second", "written", "deleted", "skipped", "refused", "problems", "last_refusal", "superseded", "expired", "newest_event_age_seconds", "recent_refusals", "silent_nodes", "dead_letter_topic", "erased", "duplicates")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    VIEWS_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    LAG_RECORDS_FIELD_NUMBER: _ClassVar[int]
    LAG_SECONDS_FIELD_NUMBER: _ClassVar[int]
    RECORDS_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    WRITTEN_FIELD_NUMBER: _ClassVar[int]
    DELETED_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    PROBLEMS_FIELD_NUMBER: _ClassVar[int]
    LAST_REFUSAL_FIELD_NUMBER: _ClassVar[int]
    SUPERSEDED_FIELD_NUMBER: _ClassVar[int]
    EXPIRED_FIELD_NUMBER: _ClassVar[int]
    NEWEST_EVENT_AGE_SECONDS_FIELD_NUMBER: _ClassVar[int]
    RECENT_REFUSALS_FIELD_NUMBER: _ClassVar[int]
    SILENT_NODES_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTER_TOPIC_FIELD_NUMBER: _ClassVar[int]
    ERASED_FIELD_NUMBER: _ClassVar[int]
    DUPLICATES_FIELD_NUMBER: _ClassVar[int]
    project: str
    name: str
    topic: str
    region: str
    state: str
    reason: str
    views: _containers.RepeatedScalarFieldContainer[str]
    partitions: int
    lag_records: int
    lag_seconds: float
    records_per_second: float
    written: int
    deleted: int
    skipped: int
    refused: int
    problems: _containers.RepeatedCompositeFieldContainer[SourceProblem]
    last_refusal: SourceProblem
    superseded: int
    expired: int
    newest_event_age_seconds: float
    recent_refusals: _containers.RepeatedCompositeFieldContainer[SourceProblem]
    silent_nodes: _containers.RepeatedScalarFieldContainer[str]
    dead_letter_topic: str
    erased: int
    duplicates: int
    def __init__(self, project: _Optional[str] = ..., name: _Optional[str] = ..., topic: _Optional[str] = ..., region: _Optional[str] = ..., state: _Optional[str] = ..., reason: _Optional[str] = ..., views: _Optional[_Iterable[str]] = ..., partitions: _Optional[int] = ..., lag_records: _Optional[int] = ..., lag_seconds: _Optional[float] = ..., records_per_second: _Optional[float] = ..., written: _Optional[int] = ..., deleted: _Optional[int] = ..., skipped: _Optional[int] = ..., refused: _Optional[int] = ..., problems: _Optional[_Iterable[_Union[SourceProblem, _Mapping]]] = ..., last_refusal: _Optional[_Union[SourceProblem, _Mapping]] = ..., superseded: _Optional[int] = ..., expired: _Optional[int] = ..., newest_event_age_seconds: _Optional[float] = ..., recent_refusals: _Optional[_Iterable[_Union[SourceProblem, _Mapping]]] = ..., silent_nodes: _Optional[_Iterable[str]] = ..., dead_letter_topic: _Optional[str] = ..., erased: _Optional[int] = ..., duplicates: _Optional[int] = ...) -> None: ...

class SourceProblem(_message.Message):
    __slots__ = ("node", "partition", "offset", "message")
    NODE_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    node: str
    partition: int
    offset: int
    message: str
    def __init__(self, node: _Optional[str] = ..., partition: _Optional[int] = ..., offset: _Optional[int] = ..., message: _Optional[str] = ...) -> None: ...

class OperateSourceRequest(_message.Message):
    __slots__ = ("project", "source", "operation", "from_us", "accept_old_values", "skip_invalid", "request_id")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    FROM_US_FIELD_NUMBER: _ClassVar[int]
    ACCEPT_OLD_VALUES_FIELD_NUMBER: _ClassVar[int]
    SKIP_INVALID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    project: str
    source: str
    operation: str
    from_us: int
    accept_old_values: bool
    skip_invalid: bool
    request_id: bytes
    def __init__(self, project: _Optional[str] = ..., source: _Optional[str] = ..., operation: _Optional[str] = ..., from_us: _Optional[int] = ..., accept_old_values: _Optional[bool] = ..., skip_invalid: _Optional[bool] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class PeekSourceRequest(_message.Message):
    __slots__ = ("project", "source", "limit")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    project: str
    source: str
    limit: int
    def __init__(self, project: _Optional[str] = ..., source: _Optional[str] = ..., limit: _Optional[int] = ...) -> None: ...

class PeekSourceResponse(_message.Message):
    __slots__ = ("records",)
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedCompositeFieldContainer[PeekedRecord]
    def __init__(self, records: _Optional[_Iterable[_Union[PeekedRecord, _Mapping]]] = ...) -> None: ...

class PeekedRecord(_message.Message):
    __slots__ = ("partition", "offset", "timestamp_us", "format", "value", "rows")
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMP_US_FIELD_NUMBER: _ClassVar[int]
    FORMAT_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    partition: int
    offset: int
    timestamp_us: int
    format: str
    value: str
    rows: _containers.RepeatedCompositeFieldContainer[PeekedRow]
    def __init__(self, partition: _Optional[int] = ..., offset: _Optional[int] = ..., timestamp_us: _Optional[int] = ..., format: _Optional[str] = ..., value: _Optional[str] = ..., rows: _Optional[_Iterable[_Union[PeekedRow, _Mapping]]] = ...) -> None: ...

class PeekedRow(_message.Message):
    __slots__ = ("view", "result")
    VIEW_FIELD_NUMBER: _ClassVar[int]
    RESULT_FIELD_NUMBER: _ClassVar[int]
    view: str
    result: str
    def __init__(self, view: _Optional[str] = ..., result: _Optional[str] = ...) -> None: ...

class BackUpRegistryRequest(_message.Message):
    __slots__ = ("age_us",)
    AGE_US_FIELD_NUMBER: _ClassVar[int]
    age_us: int
    def __init__(self, age_us: _Optional[int] = ...) -> None: ...

class BackUpRegistryResponse(_message.Message):
    __slots__ = ("cluster_id", "cluster_name", "revision", "shards", "residencies", "registry", "latest_hlc", "history_url")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_NAME_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    RESIDENCIES_FIELD_NUMBER: _ClassVar[int]
    REGISTRY_FIELD_NUMBER: _ClassVar[int]
    LATEST_HLC_FIELD_NUMBER: _ClassVar[int]
    HISTORY_URL_FIELD_NUMBER: _ClassVar[int]
    cluster_id: str
    cluster_name: str
    revision: int
    shards: int
    residencies: _containers.RepeatedScalarFieldContainer[int]
    registry: bytes
    latest_hlc: int
    history_url: str
    def __init__(self, cluster_id: _Optional[str] = ..., cluster_name: _Optional[str] = ..., revision: _Optional[int] = ..., shards: _Optional[int] = ..., residencies: _Optional[_Iterable[int]] = ..., registry: _Optional[bytes] = ..., latest_hlc: _Optional[int] = ..., history_url: _Optional[str] = ...) -> None: ...

class RecordBackupRequest(_message.Message):
    __slots__ = ("cluster_id", "began_at_us", "is_verified")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    BEGAN_AT_US_FIELD_NUMBER: _ClassVar[int]
    IS_VERIFIED_FIELD_NUMBER: _ClassVar[int]
    cluster_id: str
    began_at_us: int
    is_verified: bool
    def __init__(self, cluster_id: _Optional[str] = ..., began_at_us: _Optional[int] = ..., is_verified: _Optional[bool] = ...) -> None: ...

class RecordBackupResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class BackUpPartRequest(_message.Message):
    __slots__ = ("shard", "residency")
    SHARD_FIELD_NUMBER: _ClassVar[int]
    RESIDENCY_FIELD_NUMBER: _ClassVar[int]
    shard: int
    residency: int
    def __init__(self, shard: _Optional[int] = ..., residency: _Optional[int] = ...) -> None: ...

class BackUpPage(_message.Message):
    __slots__ = ("records", "end")
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    records: bytes
    end: BackUpEnd
    def __init__(self, records: _Optional[bytes] = ..., end: _Optional[_Union[BackUpEnd, _Mapping]] = ...) -> None: ...

class BackUpEnd(_message.Message):
    __slots__ = ("region", "position", "streams")
    REGION_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    STREAMS_FIELD_NUMBER: _ClassVar[int]
    region: str
    position: int
    streams: _containers.RepeatedCompositeFieldContainer[BackUpStream]
    def __init__(self, region: _Optional[str] = ..., position: _Optional[int] = ..., streams: _Optional[_Iterable[_Union[BackUpStream, _Mapping]]] = ...) -> None: ...

class BackUpStream(_message.Message):
    __slots__ = ("origin", "incarnation", "sequence")
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    origin: str
    incarnation: int
    sequence: int
    def __init__(self, origin: _Optional[str] = ..., incarnation: _Optional[int] = ..., sequence: _Optional[int] = ...) -> None: ...

class BeginRestoreRequest(_message.Message):
    __slots__ = ("backup", "parts", "latest_hlc", "registry", "shards", "request_id", "replaces_original")
    BACKUP_FIELD_NUMBER: _ClassVar[int]
    PARTS_FIELD_NUMBER: _ClassVar[int]
    LATEST_HLC_FIELD_NUMBER: _ClassVar[int]
    REGISTRY_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REPLACES_ORIGINAL_FIELD_NUMBER: _ClassVar[int]
    backup: str
    parts: int
    latest_hlc: int
    registry: bytes
    shards: int
    request_id: bytes
    replaces_original: bool
    def __init__(self, backup: _Optional[str] = ..., parts: _Optional[int] = ..., latest_hlc: _Optional[int] = ..., registry: _Optional[bytes] = ..., shards: _Optional[int] = ..., request_id: _Optional[bytes] = ..., replaces_original: _Optional[bool] = ...) -> None: ...

class RestoreState(_message.Message):
    __slots__ = ("cluster_id", "cluster_name", "shards", "loaded_parts", "revision")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_NAME_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    LOADED_PARTS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    cluster_id: str
    cluster_name: str
    shards: int
    loaded_parts: int
    revision: int
    def __init__(self, cluster_id: _Optional[str] = ..., cluster_name: _Optional[str] = ..., shards: _Optional[int] = ..., loaded_parts: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class RestoreRowsRequest(_message.Message):
    __slots__ = ("backup", "records")
    BACKUP_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    backup: str
    records: bytes
    def __init__(self, backup: _Optional[str] = ..., records: _Optional[bytes] = ...) -> None: ...

class RestoreRowsResponse(_message.Message):
    __slots__ = ("rows",)
    ROWS_FIELD_NUMBER: _ClassVar[int]
    rows: int
    def __init__(self, rows: _Optional[int] = ...) -> None: ...

class ReportRestoreProgressRequest(_message.Message):
    __slots__ = ("backup", "loaded_parts", "request_id")
    BACKUP_FIELD_NUMBER: _ClassVar[int]
    LOADED_PARTS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    backup: str
    loaded_parts: int
    request_id: bytes
    def __init__(self, backup: _Optional[str] = ..., loaded_parts: _Optional[int] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class StatusRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class StatusResponse(_message.Message):
    __slots__ = ("cluster_name", "cluster_id", "region", "global_revision", "regional_revision", "nodes", "groups", "warnings", "shards", "shards_without_primary", "shards_under_replicated", "safety", "moves", "history", "freshness")
    CLUSTER_NAME_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    GLOBAL_REVISION_FIELD_NUMBER: _ClassVar[int]
    REGIONAL_REVISION_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    SHARDS_WITHOUT_PRIMARY_FIELD_NUMBER: _ClassVar[int]
    SHARDS_UNDER_REPLICATED_FIELD_NUMBER: _ClassVar[int]
    SAFETY_FIELD_NUMBER: _ClassVar[int]
    MOVES_FIELD_NUMBER: _ClassVar[int]
    HISTORY_FIELD_NUMBER: _ClassVar[int]
    FRESHNESS_FIELD_NUMBER: _ClassVar[int]
    cluster_name: str
    cluster_id: str
    region: str
    global_revision: int
    regional_revision: int
    nodes: _containers.RepeatedCompositeFieldContainer[NodeStatus]
    groups: _containers.RepeatedCompositeFieldContainer[GroupStatus]
    warnings: _containers.RepeatedScalarFieldContainer[str]
    shards: int
    shards_without_primary: int
    shards_under_replicated: int
    safety: str
    moves: _containers.RepeatedCompositeFieldContainer[ReplicaMove]
    history: str
    freshness: _containers.RepeatedCompositeFieldContainer[ViewFreshness]
    def __init__(self, cluster_name: _Optional[str] = ..., cluster_id: _Optional[str] = ..., region: _Optional[str] = ..., global_revision: _Optional[int] = ..., regional_revision: _Optional[int] = ..., nodes: _Optional[_Iterable[_Union[NodeStatus, _Mapping]]] = ..., groups: _Optional[_Iterable[_Union[GroupStatus, _Mapping]]] = ..., warnings: _Optional[_Iterable[str]] = ..., shards: _Optional[int] = ..., shards_without_primary: _Optional[int] = ..., shards_under_replicated: _Optional[int] = ..., safety: _Optional[str] = ..., moves: _Optional[_Iterable[_Union[ReplicaMove, _Mapping]]] = ..., history: _Optional[str] = ..., freshness: _Optional[_Iterable[_Union[ViewFreshness, _Mapping]]] = ...) -> None: ...

class ViewFreshness(_message.Message):
    __slots__ = ("project", "view", "state", "age_seconds", "freshness_seconds", "is_stream")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    AGE_SECONDS_FIELD_NUMBER: _ClassVar[int]
    FRESHNESS_SECONDS_FIELD_NUMBER: _ClassVar[int]
    IS_STREAM_FIELD_NUMBER: _ClassVar[int]
    project: str
    view: str
    state: str
    age_seconds: float
    freshness_seconds: float
    is_stream: bool
    def __init__(self, project: _Optional[str] = ..., view: _Optional[str] = ..., state: _Optional[str] = ..., age_seconds: _Optional[float] = ..., freshness_seconds: _Optional[float] = ..., is_stream: _Optional[bool] = ...) -> None: ...

class ReplicaMove(_message.Message):
    __slots__ = ("shard", "source", "to", "from_drained_node", "stage", "rows_sent", "rows", "bytes_sent", "position", "log_end")
    SHARD_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    FROM_DRAINED_NODE_FIELD_NUMBER: _ClassVar[int]
    STAGE_FIELD_NUMBER: _ClassVar[int]
    ROWS_SENT_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    BYTES_SENT_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    LOG_END_FIELD_NUMBER: _ClassVar[int]
    shard: int
    source: str
    to: str
    from_drained_node: str
    stage: str
    rows_sent: int
    rows: int
    bytes_sent: int
    position: int
    log_end: int
    def __init__(self, shard: _Optional[int] = ..., source: _Optional[str] = ..., to: _Optional[str] = ..., from_drained_node: _Optional[str] = ..., stage: _Optional[str] = ..., rows_sent: _Optional[int] = ..., rows: _Optional[int] = ..., bytes_sent: _Optional[int] = ..., position: _Optional[int] = ..., log_end: _Optional[int] = ...) -> None: ...

class NodeStatus(_message.Message):
    __slots__ = ("name", "id", "zone", "roles", "reachable", "primaries", "secondaries", "store_bytes", "index_bytes", "version", "grpc_address", "http_address", "staleness_seconds", "state", "is_voter", "joining_replicas", "last_seen_seconds")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    REACHABLE_FIELD_NUMBER: _ClassVar[int]
    PRIMARIES_FIELD_NUMBER: _ClassVar[int]
    SECONDARIES_FIELD_NUMBER: _ClassVar[int]
    STORE_BYTES_FIELD_NUMBER: _ClassVar[int]
    INDEX_BYTES_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    GRPC_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    HTTP_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    STALENESS_SECONDS_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    IS_VOTER_FIELD_NUMBER: _ClassVar[int]
    JOINING_REPLICAS_FIELD_NUMBER: _ClassVar[int]
    LAST_SEEN_SECONDS_FIELD_NUMBER: _ClassVar[int]
    name: str
    id: str
    zone: str
    roles: _containers.RepeatedScalarFieldContainer[str]
    reachable: bool
    primaries: int
    secondaries: int
    store_bytes: int
    index_bytes: int
    version: str
    grpc_address: str
    http_address: str
    staleness_seconds: float
    state: str
    is_voter: bool
    joining_replicas: int
    last_seen_seconds: float
    def __init__(self, name: _Optional[str] = ..., id: _Optional[str] = ..., zone: _Optional[str] = ..., roles: _Optional[_Iterable[str]] = ..., reachable: _Optional[bool] = ..., primaries: _Optional[int] = ..., secondaries: _Optional[int] = ..., store_bytes: _Optional[int] = ..., index_bytes: _Optional[int] = ..., version: _Optional[str] = ..., grpc_address: _Optional[str] = ..., http_address: _Optional[str] = ..., staleness_seconds: _Optional[float] = ..., state: _Optional[str] = ..., is_voter: _Optional[bool] = ..., joining_replicas: _Optional[int] = ..., last_seen_seconds: _Optional[float] = ...) -> None: ...

class GroupStatus(_message.Message):
    __slots__ = ("group", "leader", "voters", "term", "committed")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    VOTERS_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    COMMITTED_FIELD_NUMBER: _ClassVar[int]
    group: str
    leader: str
    voters: _containers.RepeatedScalarFieldContainer[str]
    term: int
    committed: int
    def __init__(self, group: _Optional[str] = ..., leader: _Optional[str] = ..., voters: _Optional[_Iterable[str]] = ..., term: _Optional[int] = ..., committed: _Optional[int] = ...) -> None: ...

class ShardsRequest(_message.Message):
    __slots__ = ("shards",)
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    shards: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, shards: _Optional[_Iterable[int]] = ...) -> None: ...

class ShardsResponse(_message.Message):
    __slots__ = ("revision", "shards", "copies")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    COPIES_FIELD_NUMBER: _ClassVar[int]
    revision: int
    shards: _containers.RepeatedCompositeFieldContainer[ShardStatus]
    copies: int
    def __init__(self, revision: _Optional[int] = ..., shards: _Optional[_Iterable[_Union[ShardStatus, _Mapping]]] = ..., copies: _Optional[int] = ...) -> None: ...

class ShardStatus(_message.Message):
    __slots__ = ("shard", "incarnation", "epoch", "primary", "replicas", "committed")
    SHARD_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    PRIMARY_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    COMMITTED_FIELD_NUMBER: _ClassVar[int]
    shard: int
    incarnation: int
    epoch: int
    primary: str
    replicas: _containers.RepeatedCompositeFieldContainer[ReplicaStatus]
    committed: int
    def __init__(self, shard: _Optional[int] = ..., incarnation: _Optional[int] = ..., epoch: _Optional[int] = ..., primary: _Optional[str] = ..., replicas: _Optional[_Iterable[_Union[ReplicaStatus, _Mapping]]] = ..., committed: _Optional[int] = ...) -> None: ...

class ReplicaStatus(_message.Message):
    __slots__ = ("node", "role", "in_sync", "position")
    NODE_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    IN_SYNC_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    node: str
    role: str
    in_sync: bool
    position: int
    def __init__(self, node: _Optional[str] = ..., role: _Optional[str] = ..., in_sync: _Optional[bool] = ..., position: _Optional[int] = ...) -> None: ...

class ExplainRequest(_message.Message):
    __slots__ = ("project", "view", "keys", "region")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    project: str
    view: str
    keys: _containers.RepeatedCompositeFieldContainer[KeyColumn]
    region: str
    def __init__(self, project: _Optional[str] = ..., view: _Optional[str] = ..., keys: _Optional[_Iterable[_Union[KeyColumn, _Mapping]]] = ..., region: _Optional[str] = ...) -> None: ...

class ExplainResponse(_message.Message):
    __slots__ = ("view", "shard", "served_from_us", "retained_from_us", "replicas", "tiles", "erased_through_us")
    VIEW_FIELD_NUMBER: _ClassVar[int]
    SHARD_FIELD_NUMBER: _ClassVar[int]
    SERVED_FROM_US_FIELD_NUMBER: _ClassVar[int]
    RETAINED_FROM_US_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    TILES_FIELD_NUMBER: _ClassVar[int]
    ERASED_THROUGH_US_FIELD_NUMBER: _ClassVar[int]
    view: str
    shard: int
    served_from_us: int
    retained_from_us: int
    replicas: _containers.RepeatedCompositeFieldContainer[ExplainedReplica]
    tiles: _containers.RepeatedCompositeFieldContainer[ExplainedTiles]
    erased_through_us: int
    def __init__(self, view: _Optional[str] = ..., shard: _Optional[int] = ..., served_from_us: _Optional[int] = ..., retained_from_us: _Optional[int] = ..., replicas: _Optional[_Iterable[_Union[ExplainedReplica, _Mapping]]] = ..., tiles: _Optional[_Iterable[_Union[ExplainedTiles, _Mapping]]] = ..., erased_through_us: _Optional[int] = ...) -> None: ...

class ExplainedTiles(_message.Message):
    __slots__ = ("feature", "start_us", "hop_us", "values")
    FEATURE_FIELD_NUMBER: _ClassVar[int]
    START_US_FIELD_NUMBER: _ClassVar[int]
    HOP_US_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    feature: str
    start_us: int
    hop_us: int
    values: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, feature: _Optional[str] = ..., start_us: _Optional[int] = ..., hop_us: _Optional[int] = ..., values: _Optional[_Iterable[bytes]] = ...) -> None: ...

class ExplainedReplica(_message.Message):
    __slots__ = ("region", "node", "error", "cells", "deletion")
    REGION_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    CELLS_FIELD_NUMBER: _ClassVar[int]
    DELETION_FIELD_NUMBER: _ClassVar[int]
    region: str
    node: str
    error: str
    cells: _containers.RepeatedCompositeFieldContainer[ExplainedCell]
    deletion: ExplainedVersion
    def __init__(self, region: _Optional[str] = ..., node: _Optional[str] = ..., error: _Optional[str] = ..., cells: _Optional[_Iterable[_Union[ExplainedCell, _Mapping]]] = ..., deletion: _Optional[_Union[ExplainedVersion, _Mapping]] = ...) -> None: ...

class ExplainedCell(_message.Message):
    __slots__ = ("feature", "value_region", "value", "version", "status", "writer")
    FEATURE_FIELD_NUMBER: _ClassVar[int]
    VALUE_REGION_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    WRITER_FIELD_NUMBER: _ClassVar[int]
    feature: str
    value_region: str
    value: str
    version: ExplainedVersion
    status: str
    writer: str
    def __init__(self, feature: _Optional[str] = ..., value_region: _Optional[str] = ..., value: _Optional[str] = ..., version: _Optional[_Union[ExplainedVersion, _Mapping]] = ..., status: _Optional[str] = ..., writer: _Optional[str] = ...) -> None: ...

class ExplainedVersion(_message.Message):
    __slots__ = ("event_time_us", "write_time_ms", "origin")
    EVENT_TIME_US_FIELD_NUMBER: _ClassVar[int]
    WRITE_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    event_time_us: int
    write_time_ms: int
    origin: str
    def __init__(self, event_time_us: _Optional[int] = ..., write_time_ms: _Optional[int] = ..., origin: _Optional[str] = ...) -> None: ...

class VerifyRequest(_message.Message):
    __slots__ = ("full",)
    FULL_FIELD_NUMBER: _ClassVar[int]
    full: bool
    def __init__(self, full: _Optional[bool] = ...) -> None: ...

class VerifyResponse(_message.Message):
    __slots__ = ("shards",)
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    shards: _containers.RepeatedCompositeFieldContainer[VerifiedShard]
    def __init__(self, shards: _Optional[_Iterable[_Union[VerifiedShard, _Mapping]]] = ...) -> None: ...

class VerifiedShard(_message.Message):
    __slots__ = ("shard", "result", "reason", "replicas", "differences", "repaired")
    SHARD_FIELD_NUMBER: _ClassVar[int]
    RESULT_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    DIFFERENCES_FIELD_NUMBER: _ClassVar[int]
    REPAIRED_FIELD_NUMBER: _ClassVar[int]
    shard: int
    result: VerifyResult
    reason: str
    replicas: _containers.RepeatedCompositeFieldContainer[VerifiedReplica]
    differences: int
    repaired: int
    def __init__(self, shard: _Optional[int] = ..., result: _Optional[_Union[VerifyResult, str]] = ..., reason: _Optional[str] = ..., replicas: _Optional[_Iterable[_Union[VerifiedReplica, _Mapping]]] = ..., differences: _Optional[int] = ..., repaired: _Optional[int] = ...) -> None: ...

class VerifiedReplica(_message.Message):
    __slots__ = ("region", "node", "rows", "digest")
    REGION_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    region: str
    node: str
    rows: int
    digest: str
    def __init__(self, region: _Optional[str] = ..., node: _Optional[str] = ..., rows: _Optional[int] = ..., digest: _Optional[str] = ...) -> None: ...

class LagRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class LagResponse(_message.Message):
    __slots__ = ("region", "origins", "nodes", "outboxes", "excluded_regions")
    REGION_FIELD_NUMBER: _ClassVar[int]
    ORIGINS_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    OUTBOXES_FIELD_NUMBER: _ClassVar[int]
    EXCLUDED_REGIONS_FIELD_NUMBER: _ClassVar[int]
    region: str
    origins: _containers.RepeatedCompositeFieldContainer[OriginLag]
    nodes: _containers.RepeatedCompositeFieldContainer[NodeLag]
    outboxes: _containers.RepeatedCompositeFieldContainer[OutboxLag]
    excluded_regions: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, region: _Optional[str] = ..., origins: _Optional[_Iterable[_Union[OriginLag, _Mapping]]] = ..., nodes: _Optional[_Iterable[_Union[NodeLag, _Mapping]]] = ..., outboxes: _Optional[_Iterable[_Union[OutboxLag, _Mapping]]] = ..., excluded_regions: _Optional[_Iterable[str]] = ...) -> None: ...

class OriginLag(_message.Message):
    __slots__ = ("origin", "staleness_us", "links", "blocked")
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    STALENESS_US_FIELD_NUMBER: _ClassVar[int]
    LINKS_FIELD_NUMBER: _ClassVar[int]
    BLOCKED_FIELD_NUMBER: _ClassVar[int]
    origin: str
    staleness_us: int
    links: _containers.RepeatedCompositeFieldContainer[LinkCount]
    blocked: _containers.RepeatedCompositeFieldContainer[BlockedLinks]
    def __init__(self, origin: _Optional[str] = ..., staleness_us: _Optional[int] = ..., links: _Optional[_Iterable[_Union[LinkCount, _Mapping]]] = ..., blocked: _Optional[_Iterable[_Union[BlockedLinks, _Mapping]]] = ...) -> None: ...

class LinkCount(_message.Message):
    __slots__ = ("state", "shards")
    STATE_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    state: str
    shards: int
    def __init__(self, state: _Optional[str] = ..., shards: _Optional[int] = ...) -> None: ...

class BlockedLinks(_message.Message):
    __slots__ = ("reason", "shards", "shard_ids")
    REASON_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    SHARD_IDS_FIELD_NUMBER: _ClassVar[int]
    reason: str
    shards: int
    shard_ids: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, reason: _Optional[str] = ..., shards: _Optional[int] = ..., shard_ids: _Optional[_Iterable[int]] = ...) -> None: ...

class NodeLag(_message.Message):
    __slots__ = ("node", "reachable", "staleness", "readable_shards")
    NODE_FIELD_NUMBER: _ClassVar[int]
    REACHABLE_FIELD_NUMBER: _ClassVar[int]
    STALENESS_FIELD_NUMBER: _ClassVar[int]
    READABLE_SHARDS_FIELD_NUMBER: _ClassVar[int]
    node: str
    reachable: bool
    staleness: _containers.RepeatedCompositeFieldContainer[NodeStaleness]
    readable_shards: int
    def __init__(self, node: _Optional[str] = ..., reachable: _Optional[bool] = ..., staleness: _Optional[_Iterable[_Union[NodeStaleness, _Mapping]]] = ..., readable_shards: _Optional[int] = ...) -> None: ...

class NodeStaleness(_message.Message):
    __slots__ = ("origin", "staleness_us")
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    STALENESS_US_FIELD_NUMBER: _ClassVar[int]
    origin: str
    staleness_us: int
    def __init__(self, origin: _Optional[str] = ..., staleness_us: _Optional[int] = ...) -> None: ...

class OutboxLag(_message.Message):
    __slots__ = ("regions", "shards", "entries", "bytes", "blocked")
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    BLOCKED_FIELD_NUMBER: _ClassVar[int]
    regions: _containers.RepeatedScalarFieldContainer[str]
    shards: int
    entries: int
    bytes: int
    blocked: _containers.RepeatedCompositeFieldContainer[BlockedLinks]
    def __init__(self, regions: _Optional[_Iterable[str]] = ..., shards: _Optional[int] = ..., entries: _Optional[int] = ..., bytes: _Optional[int] = ..., blocked: _Optional[_Iterable[_Union[BlockedLinks, _Mapping]]] = ...) -> None: ...

class RecoverRequest(_message.Message):
    __slots__ = ("region", "shards", "accept_loss_of", "request_id", "group", "lost_nodes", "keep_sources_running")
    REGION_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    ACCEPT_LOSS_OF_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    LOST_NODES_FIELD_NUMBER: _ClassVar[int]
    KEEP_SOURCES_RUNNING_FIELD_NUMBER: _ClassVar[int]
    region: str
    shards: _containers.RepeatedScalarFieldContainer[int]
    accept_loss_of: str
    request_id: bytes
    group: str
    lost_nodes: _containers.RepeatedScalarFieldContainer[str]
    keep_sources_running: bool
    def __init__(self, region: _Optional[str] = ..., shards: _Optional[_Iterable[int]] = ..., accept_loss_of: _Optional[str] = ..., request_id: _Optional[bytes] = ..., group: _Optional[str] = ..., lost_nodes: _Optional[_Iterable[str]] = ..., keep_sources_running: _Optional[bool] = ...) -> None: ...

class RecoverResponse(_message.Message):
    __slots__ = ("shards", "cluster_name", "group", "notes")
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_NAME_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    NOTES_FIELD_NUMBER: _ClassVar[int]
    shards: _containers.RepeatedCompositeFieldContainer[RecoveredShard]
    cluster_name: str
    group: RecoveredGroup
    notes: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, shards: _Optional[_Iterable[_Union[RecoveredShard, _Mapping]]] = ..., cluster_name: _Optional[str] = ..., group: _Optional[_Union[RecoveredGroup, _Mapping]] = ..., notes: _Optional[_Iterable[str]] = ...) -> None: ...

class RecoveredGroup(_message.Message):
    __slots__ = ("survivor", "revision", "lost_nodes", "continued_shards", "lost_shards")
    SURVIVOR_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    LOST_NODES_FIELD_NUMBER: _ClassVar[int]
    CONTINUED_SHARDS_FIELD_NUMBER: _ClassVar[int]
    LOST_SHARDS_FIELD_NUMBER: _ClassVar[int]
    survivor: str
    revision: int
    lost_nodes: _containers.RepeatedScalarFieldContainer[str]
    continued_shards: _containers.RepeatedScalarFieldContainer[int]
    lost_shards: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, survivor: _Optional[str] = ..., revision: _Optional[int] = ..., lost_nodes: _Optional[_Iterable[str]] = ..., continued_shards: _Optional[_Iterable[int]] = ..., lost_shards: _Optional[_Iterable[int]] = ...) -> None: ...

class RecoveredShard(_message.Message):
    __slots__ = ("shard", "node", "position", "unreachable_nodes", "incarnation", "error")
    SHARD_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    UNREACHABLE_NODES_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    shard: int
    node: str
    position: int
    unreachable_nodes: _containers.RepeatedScalarFieldContainer[str]
    incarnation: int
    error: str
    def __init__(self, shard: _Optional[int] = ..., node: _Optional[str] = ..., position: _Optional[int] = ..., unreachable_nodes: _Optional[_Iterable[str]] = ..., incarnation: _Optional[int] = ..., error: _Optional[str] = ...) -> None: ...

class Grant(_message.Message):
    __slots__ = ("role", "project")
    ROLE_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    role: str
    project: str
    def __init__(self, role: _Optional[str] = ..., project: _Optional[str] = ...) -> None: ...

class CreateTokenRequest(_message.Message):
    __slots__ = ("name", "grants", "join", "valid_for_seconds", "request_id", "secret_seed", "reusable_for")
    NAME_FIELD_NUMBER: _ClassVar[int]
    GRANTS_FIELD_NUMBER: _ClassVar[int]
    JOIN_FIELD_NUMBER: _ClassVar[int]
    VALID_FOR_SECONDS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    SECRET_SEED_FIELD_NUMBER: _ClassVar[int]
    REUSABLE_FOR_FIELD_NUMBER: _ClassVar[int]
    name: str
    grants: _containers.RepeatedCompositeFieldContainer[Grant]
    join: bool
    valid_for_seconds: int
    request_id: bytes
    secret_seed: bytes
    reusable_for: JoinScope
    def __init__(self, name: _Optional[str] = ..., grants: _Optional[_Iterable[_Union[Grant, _Mapping]]] = ..., join: _Optional[bool] = ..., valid_for_seconds: _Optional[int] = ..., request_id: _Optional[bytes] = ..., secret_seed: _Optional[bytes] = ..., reusable_for: _Optional[_Union[JoinScope, _Mapping]] = ...) -> None: ...

class JoinScope(_message.Message):
    __slots__ = ("region", "gateways_only")
    REGION_FIELD_NUMBER: _ClassVar[int]
    GATEWAYS_ONLY_FIELD_NUMBER: _ClassVar[int]
    region: str
    gateways_only: bool
    def __init__(self, region: _Optional[str] = ..., gateways_only: _Optional[bool] = ...) -> None: ...

class CreateTokenResponse(_message.Message):
    __slots__ = ("token", "info")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    INFO_FIELD_NUMBER: _ClassVar[int]
    token: str
    info: TokenInfo
    def __init__(self, token: _Optional[str] = ..., info: _Optional[_Union[TokenInfo, _Mapping]] = ...) -> None: ...

class TokenInfo(_message.Message):
    __slots__ = ("id", "name", "grants", "join", "used_by", "created_at_us", "created_by", "expires_at_us", "expired", "reusable_for")
    ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    GRANTS_FIELD_NUMBER: _ClassVar[int]
    JOIN_FIELD_NUMBER: _ClassVar[int]
    USED_BY_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_US_FIELD_NUMBER: _ClassVar[int]
    CREATED_BY_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_US_FIELD_NUMBER: _ClassVar[int]
    EXPIRED_FIELD_NUMBER: _ClassVar[int]
    REUSABLE_FOR_FIELD_NUMBER: _ClassVar[int]
    id: str
    name: str
    grants: _containers.RepeatedCompositeFieldContainer[Grant]
    join: bool
    used_by: str
    created_at_us: int
    created_by: str
    expires_at_us: int
    expired: bool
    reusable_for: JoinScope
    def __init__(self, id: _Optional[str] = ..., name: _Optional[str] = ..., grants: _Optional[_Iterable[_Union[Grant, _Mapping]]] = ..., join: _Optional[bool] = ..., used_by: _Optional[str] = ..., created_at_us: _Optional[int] = ..., created_by: _Optional[str] = ..., expires_at_us: _Optional[int] = ..., expired: _Optional[bool] = ..., reusable_for: _Optional[_Union[JoinScope, _Mapping]] = ...) -> None: ...

class RevokeTokenRequest(_message.Message):
    __slots__ = ("id", "request_id")
    ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    id: str
    request_id: bytes
    def __init__(self, id: _Optional[str] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class RevokeTokenResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListTokensRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListTokensResponse(_message.Message):
    __slots__ = ("tokens",)
    TOKENS_FIELD_NUMBER: _ClassVar[int]
    tokens: _containers.RepeatedCompositeFieldContainer[TokenInfo]
    def __init__(self, tokens: _Optional[_Iterable[_Union[TokenInfo, _Mapping]]] = ...) -> None: ...

class ListIssuersRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListIssuersResponse(_message.Message):
    __slots__ = ("issuers",)
    ISSUERS_FIELD_NUMBER: _ClassVar[int]
    issuers: _containers.RepeatedCompositeFieldContainer[LoginIssuer]
    def __init__(self, issuers: _Optional[_Iterable[_Union[LoginIssuer, _Mapping]]] = ...) -> None: ...

class LoginIssuer(_message.Message):
    __slots__ = ("url", "client_id", "scopes", "uses_id_token", "parameters")
    class ParametersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    URL_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ID_FIELD_NUMBER: _ClassVar[int]
    SCOPES_FIELD_NUMBER: _ClassVar[int]
    USES_ID_TOKEN_FIELD_NUMBER: _ClassVar[int]
    PARAMETERS_FIELD_NUMBER: _ClassVar[int]
    url: str
    client_id: str
    scopes: str
    uses_id_token: bool
    parameters: _containers.ScalarMap[str, str]
    def __init__(self, url: _Optional[str] = ..., client_id: _Optional[str] = ..., scopes: _Optional[str] = ..., uses_id_token: _Optional[bool] = ..., parameters: _Optional[_Mapping[str, str]] = ...) -> None: ...

class DescribeAuthorityRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class RotateAuthorityRequest(_message.Message):
    __slots__ = ("request_id",)
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    request_id: bytes
    def __init__(self, request_id: _Optional[bytes] = ...) -> None: ...

class AuthorityStatus(_message.Message):
    __slots__ = ("certificates", "phase", "waiting_for", "revision")
    CERTIFICATES_FIELD_NUMBER: _ClassVar[int]
    PHASE_FIELD_NUMBER: _ClassVar[int]
    WAITING_FOR_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    certificates: str
    phase: str
    waiting_for: _containers.RepeatedScalarFieldContainer[str]
    revision: int
    def __init__(self, certificates: _Optional[str] = ..., phase: _Optional[str] = ..., waiting_for: _Optional[_Iterable[str]] = ..., revision: _Optional[int] = ...) -> None: ...

class DescribeUpgradeRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class FinalizeUpgradeRequest(_message.Message):
    __slots__ = ("request_id",)
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    request_id: bytes
    def __init__(self, request_id: _Optional[bytes] = ...) -> None: ...

class UpgradeStatus(_message.Message):
    __slots__ = ("format", "newest_format", "waiting_for", "conversions")
    FORMAT_FIELD_NUMBER: _ClassVar[int]
    NEWEST_FORMAT_FIELD_NUMBER: _ClassVar[int]
    WAITING_FOR_FIELD_NUMBER: _ClassVar[int]
    CONVERSIONS_FIELD_NUMBER: _ClassVar[int]
    format: int
    newest_format: int
    waiting_for: _containers.RepeatedScalarFieldContainer[str]
    conversions: _containers.RepeatedCompositeFieldContainer[ViewConversion]
    def __init__(self, format: _Optional[int] = ..., newest_format: _Optional[int] = ..., waiting_for: _Optional[_Iterable[str]] = ..., conversions: _Optional[_Iterable[_Union[ViewConversion, _Mapping]]] = ...) -> None: ...

class ViewConversion(_message.Message):
    __slots__ = ("project", "view", "state", "problem", "begins_to_keep_events")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    BEGINS_TO_KEEP_EVENTS_FIELD_NUMBER: _ClassVar[int]
    project: str
    view: str
    state: str
    problem: str
    begins_to_keep_events: bool
    def __init__(self, project: _Optional[str] = ..., view: _Optional[str] = ..., state: _Optional[str] = ..., problem: _Optional[str] = ..., begins_to_keep_events: _Optional[bool] = ...) -> None: ...

class AuditLogRequest(_message.Message):
    __slots__ = ("limit",)
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    limit: int
    def __init__(self, limit: _Optional[int] = ...) -> None: ...

class AuditLogEntry(_message.Message):
    __slots__ = ("at_us", "caller", "token_id", "method", "request", "outcome", "message")
    AT_US_FIELD_NUMBER: _ClassVar[int]
    CALLER_FIELD_NUMBER: _ClassVar[int]
    TOKEN_ID_FIELD_NUMBER: _ClassVar[int]
    METHOD_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    at_us: int
    caller: str
    token_id: str
    method: str
    request: str
    outcome: str
    message: str
    def __init__(self, at_us: _Optional[int] = ..., caller: _Optional[str] = ..., token_id: _Optional[str] = ..., method: _Optional[str] = ..., request: _Optional[str] = ..., outcome: _Optional[str] = ..., message: _Optional[str] = ...) -> None: ...

class AuditLogResponse(_message.Message):
    __slots__ = ("node", "entries")
    NODE_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    node: str
    entries: _containers.RepeatedCompositeFieldContainer[AuditLogEntry]
    def __init__(self, node: _Optional[str] = ..., entries: _Optional[_Iterable[_Union[AuditLogEntry, _Mapping]]] = ...) -> None: ...

class DebugBundleRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class DebugBundleResponse(_message.Message):
    __slots__ = ("node", "files")
    NODE_FIELD_NUMBER: _ClassVar[int]
    FILES_FIELD_NUMBER: _ClassVar[int]
    node: str
    files: _containers.RepeatedCompositeFieldContainer[DebugFile]
    def __init__(self, node: _Optional[str] = ..., files: _Optional[_Iterable[_Union[DebugFile, _Mapping]]] = ...) -> None: ...

class DebugFile(_message.Message):
    __slots__ = ("name", "text")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    name: str
    text: str
    def __init__(self, name: _Optional[str] = ..., text: _Optional[str] = ...) -> None: ...

class DrainNodeRequest(_message.Message):
    __slots__ = ("node", "cancel", "fewer_copies", "dry_run", "request_id")
    NODE_FIELD_NUMBER: _ClassVar[int]
    CANCEL_FIELD_NUMBER: _ClassVar[int]
    FEWER_COPIES_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    node: str
    cancel: bool
    fewer_copies: bool
    dry_run: bool
    request_id: bytes
    def __init__(self, node: _Optional[str] = ..., cancel: _Optional[bool] = ..., fewer_copies: _Optional[bool] = ..., dry_run: _Optional[bool] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class RemoveNodeRequest(_message.Message):
    __slots__ = ("node", "dry_run", "request_id")
    NODE_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    node: str
    dry_run: bool
    request_id: bytes
    def __init__(self, node: _Optional[str] = ..., dry_run: _Optional[bool] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class NodeOperation(_message.Message):
    __slots__ = ("id", "name", "steps", "notes", "dry_run", "regional_revision")
    ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    NOTES_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    REGIONAL_REVISION_FIELD_NUMBER: _ClassVar[int]
    id: str
    name: str
    steps: _containers.RepeatedScalarFieldContainer[str]
    notes: _containers.RepeatedScalarFieldContainer[str]
    dry_run: bool
    regional_revision: int
    def __init__(self, id: _Optional[str] = ..., name: _Optional[str] = ..., steps: _Optional[_Iterable[str]] = ..., notes: _Optional[_Iterable[str]] = ..., dry_run: _Optional[bool] = ..., regional_revision: _Optional[int] = ...) -> None: ...

class Quota(_message.Message):
    __slots__ = ("project", "lookups_per_second", "rows_per_second", "bytes_per_second", "stored_rows", "stored_bytes")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    LOOKUPS_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    ROWS_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    BYTES_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    STORED_ROWS_FIELD_NUMBER: _ClassVar[int]
    STORED_BYTES_FIELD_NUMBER: _ClassVar[int]
    project: str
    lookups_per_second: int
    rows_per_second: int
    bytes_per_second: int
    stored_rows: int
    stored_bytes: int
    def __init__(self, project: _Optional[str] = ..., lookups_per_second: _Optional[int] = ..., rows_per_second: _Optional[int] = ..., bytes_per_second: _Optional[int] = ..., stored_rows: _Optional[int] = ..., stored_bytes: _Optional[int] = ...) -> None: ...

class SetQuotaRequest(_message.Message):
    __slots__ = ("quota", "request_id")
    QUOTA_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    quota: Quota
    request_id: bytes
    def __init__(self, quota: _Optional[_Union[Quota, _Mapping]] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class SetQuotaResponse(_message.Message):
    __slots__ = ("revision",)
    REVISION_FIELD_NUMBER: _ClassVar[int]
    revision: int
    def __init__(self, revision: _Optional[int] = ...) -> None: ...

class ListQuotasRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListQuotasResponse(_message.Message):
    __slots__ = ("quotas", "stored")
    QUOTAS_FIELD_NUMBER: _ClassVar[int]
    STORED_FIELD_NUMBER: _ClassVar[int]
    quotas: _containers.RepeatedCompositeFieldContainer[Quota]
    stored: _containers.RepeatedCompositeFieldContainer[StoredData]
    def __init__(self, quotas: _Optional[_Iterable[_Union[Quota, _Mapping]]] = ..., stored: _Optional[_Iterable[_Union[StoredData, _Mapping]]] = ...) -> None: ...

class StoredData(_message.Message):
    __slots__ = ("project", "rows", "bytes")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    project: str
    rows: int
    bytes: int
    def __init__(self, project: _Optional[str] = ..., rows: _Optional[int] = ..., bytes: _Optional[int] = ...) -> None: ...

class ListRegionsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListRegionsResponse(_message.Message):
    __slots__ = ("revision", "region", "regions")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    revision: int
    region: str
    regions: _containers.RepeatedCompositeFieldContainer[RegionStatus]
    def __init__(self, revision: _Optional[int] = ..., region: _Optional[str] = ..., regions: _Optional[_Iterable[_Union[RegionStatus, _Mapping]]] = ...) -> None: ...

class RegionStatus(_message.Message):
    __slots__ = ("name", "state", "copies", "min_in_sync", "nodes", "shards", "shards_with_primary", "voters", "gateways", "goal", "reason", "waiting_for", "round_trip_us")
    NAME_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    COPIES_FIELD_NUMBER: _ClassVar[int]
    MIN_IN_SYNC_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    SHARDS_WITH_PRIMARY_FIELD_NUMBER: _ClassVar[int]
    VOTERS_FIELD_NUMBER: _ClassVar[int]
    GATEWAYS_FIELD_NUMBER: _ClassVar[int]
    GOAL_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    WAITING_FOR_FIELD_NUMBER: _ClassVar[int]
    ROUND_TRIP_US_FIELD_NUMBER: _ClassVar[int]
    name: str
    state: str
    copies: int
    min_in_sync: int
    nodes: int
    shards: int
    shards_with_primary: int
    voters: _containers.RepeatedScalarFieldContainer[str]
    gateways: _containers.RepeatedCompositeFieldContainer[GatewayAddress]
    goal: str
    reason: str
    waiting_for: _containers.RepeatedScalarFieldContainer[str]
    round_trip_us: int
    def __init__(self, name: _Optional[str] = ..., state: _Optional[str] = ..., copies: _Optional[int] = ..., min_in_sync: _Optional[int] = ..., nodes: _Optional[int] = ..., shards: _Optional[int] = ..., shards_with_primary: _Optional[int] = ..., voters: _Optional[_Iterable[str]] = ..., gateways: _Optional[_Iterable[_Union[GatewayAddress, _Mapping]]] = ..., goal: _Optional[str] = ..., reason: _Optional[str] = ..., waiting_for: _Optional[_Iterable[str]] = ..., round_trip_us: _Optional[int] = ...) -> None: ...

class AddRegionRequest(_message.Message):
    __slots__ = ("settings", "dry_run", "request_id")
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    settings: str
    dry_run: bool
    request_id: bytes
    def __init__(self, settings: _Optional[str] = ..., dry_run: _Optional[bool] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class OperateRegionRequest(_message.Message):
    __slots__ = ("region", "operation", "reason", "dry_run", "accept_loss_of", "accept_loss", "request_id")
    REGION_FIELD_NUMBER: _ClassVar[int]
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    ACCEPT_LOSS_OF_FIELD_NUMBER: _ClassVar[int]
    ACCEPT_LOSS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    region: str
    operation: str
    reason: str
    dry_run: bool
    accept_loss_of: str
    accept_loss: bool
    request_id: bytes
    def __init__(self, region: _Optional[str] = ..., operation: _Optional[str] = ..., reason: _Optional[str] = ..., dry_run: _Optional[bool] = ..., accept_loss_of: _Optional[str] = ..., accept_loss: _Optional[bool] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class SetObjectStoreRequest(_message.Message):
    __slots__ = ("region", "url", "endpoint", "accept_loss", "dry_run")
    REGION_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    ENDPOINT_FIELD_NUMBER: _ClassVar[int]
    ACCEPT_LOSS_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    region: str
    url: str
    endpoint: str
    accept_loss: bool
    dry_run: bool
    def __init__(self, region: _Optional[str] = ..., url: _Optional[str] = ..., endpoint: _Optional[str] = ..., accept_loss: _Optional[bool] = ..., dry_run: _Optional[bool] = ...) -> None: ...

class SetObjectStoreResponse(_message.Message):
    __slots__ = ("summary", "is_copying", "store_epoch")
    SUMMARY_FIELD_NUMBER: _ClassVar[int]
    IS_COPYING_FIELD_NUMBER: _ClassVar[int]
    STORE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    summary: str
    is_copying: bool
    store_epoch: int
    def __init__(self, summary: _Optional[str] = ..., is_copying: _Optional[bool] = ..., store_epoch: _Optional[int] = ...) -> None: ...

class RegionOperation(_message.Message):
    __slots__ = ("name", "state", "goal", "steps", "notes", "dry_run", "revision", "cluster_name")
    NAME_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    GOAL_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    NOTES_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    state: str
    goal: str
    steps: _containers.RepeatedScalarFieldContainer[str]
    notes: _containers.RepeatedScalarFieldContainer[str]
    dry_run: bool
    revision: int
    cluster_name: str
    def __init__(self, name: _Optional[str] = ..., state: _Optional[str] = ..., goal: _Optional[str] = ..., steps: _Optional[_Iterable[str]] = ..., notes: _Optional[_Iterable[str]] = ..., dry_run: _Optional[bool] = ..., revision: _Optional[int] = ..., cluster_name: _Optional[str] = ...) -> None: ...

class GatewayAddress(_message.Message):
    __slots__ = ("node", "zone", "grpc_address", "http_address", "reachable")
    NODE_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    GRPC_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    HTTP_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    REACHABLE_FIELD_NUMBER: _ClassVar[int]
    node: str
    zone: str
    grpc_address: str
    http_address: str
    reachable: bool
    def __init__(self, node: _Optional[str] = ..., zone: _Optional[str] = ..., grpc_address: _Optional[str] = ..., http_address: _Optional[str] = ..., reachable: _Optional[bool] = ...) -> None: ...

class EventPeriod(_message.Message):
    __slots__ = ("start_us", "end_us")
    START_US_FIELD_NUMBER: _ClassVar[int]
    END_US_FIELD_NUMBER: _ClassVar[int]
    start_us: int
    end_us: int
    def __init__(self, start_us: _Optional[int] = ..., end_us: _Optional[int] = ...) -> None: ...

class BeginLoadRequest(_message.Message):
    __slots__ = ("project", "stream", "period")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    STREAM_FIELD_NUMBER: _ClassVar[int]
    PERIOD_FIELD_NUMBER: _ClassVar[int]
    project: str
    stream: str
    period: EventPeriod
    def __init__(self, project: _Optional[str] = ..., stream: _Optional[str] = ..., period: _Optional[_Union[EventPeriod, _Mapping]] = ...) -> None: ...

class BeginLoadResponse(_message.Message):
    __slots__ = ("target",)
    TARGET_FIELD_NUMBER: _ClassVar[int]
    target: str
    def __init__(self, target: _Optional[str] = ...) -> None: ...

class CompleteLoadRequest(_message.Message):
    __slots__ = ("project", "target", "period", "known_after_us", "allow_smaller", "parts", "has_known_times", "first_pass", "copied_events", "holes", "is_synced")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    TARGET_FIELD_NUMBER: _ClassVar[int]
    PERIOD_FIELD_NUMBER: _ClassVar[int]
    KNOWN_AFTER_US_FIELD_NUMBER: _ClassVar[int]
    ALLOW_SMALLER_FIELD_NUMBER: _ClassVar[int]
    PARTS_FIELD_NUMBER: _ClassVar[int]
    HAS_KNOWN_TIMES_FIELD_NUMBER: _ClassVar[int]
    FIRST_PASS_FIELD_NUMBER: _ClassVar[int]
    COPIED_EVENTS_FIELD_NUMBER: _ClassVar[int]
    HOLES_FIELD_NUMBER: _ClassVar[int]
    IS_SYNCED_FIELD_NUMBER: _ClassVar[int]
    project: str
    target: str
    period: EventPeriod
    known_after_us: int
    allow_smaller: bool
    parts: _containers.RepeatedCompositeFieldContainer[LoadedPart]
    has_known_times: bool
    first_pass: str
    copied_events: int
    holes: _containers.RepeatedCompositeFieldContainer[LoadHole]
    is_synced: bool
    def __init__(self, project: _Optional[str] = ..., target: _Optional[str] = ..., period: _Optional[_Union[EventPeriod, _Mapping]] = ..., known_after_us: _Optional[int] = ..., allow_smaller: _Optional[bool] = ..., parts: _Optional[_Iterable[_Union[LoadedPart, _Mapping]]] = ..., has_known_times: _Optional[bool] = ..., first_pass: _Optional[str] = ..., copied_events: _Optional[int] = ..., holes: _Optional[_Iterable[_Union[LoadHole, _Mapping]]] = ..., is_synced: _Optional[bool] = ...) -> None: ...

class LoadHole(_message.Message):
    __slots__ = ("period", "field")
    PERIOD_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    period: EventPeriod
    field: str
    def __init__(self, period: _Optional[_Union[EventPeriod, _Mapping]] = ..., field: _Optional[str] = ...) -> None: ...

class LoadedPart(_message.Message):
    __slots__ = ("part", "events")
    PART_FIELD_NUMBER: _ClassVar[int]
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    part: int
    events: int
    def __init__(self, part: _Optional[int] = ..., events: _Optional[int] = ...) -> None: ...

class CompleteLoadResponse(_message.Message):
    __slots__ = ("revision", "period", "events", "hidden_events", "lost_arrival_times")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    PERIOD_FIELD_NUMBER: _ClassVar[int]
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    HIDDEN_EVENTS_FIELD_NUMBER: _ClassVar[int]
    LOST_ARRIVAL_TIMES_FIELD_NUMBER: _ClassVar[int]
    revision: int
    period: EventPeriod
    events: int
    hidden_events: int
    lost_arrival_times: int
    def __init__(self, revision: _Optional[int] = ..., period: _Optional[_Union[EventPeriod, _Mapping]] = ..., events: _Optional[int] = ..., hidden_events: _Optional[int] = ..., lost_arrival_times: _Optional[int] = ...) -> None: ...

class BeginBackfillRequest(_message.Message):
    __slots__ = ("project", "view", "replace", "period", "is_repeat")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    REPLACE_FIELD_NUMBER: _ClassVar[int]
    PERIOD_FIELD_NUMBER: _ClassVar[int]
    IS_REPEAT_FIELD_NUMBER: _ClassVar[int]
    project: str
    view: str
    replace: bool
    period: EventPeriod
    is_repeat: bool
    def __init__(self, project: _Optional[str] = ..., view: _Optional[str] = ..., replace: _Optional[bool] = ..., period: _Optional[_Union[EventPeriod, _Mapping]] = ..., is_repeat: _Optional[bool] = ...) -> None: ...

class BeginBackfillResponse(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: int
    def __init__(self, id: _Optional[int] = ...) -> None: ...

class CompleteBackfillRequest(_message.Message):
    __slots__ = ("project", "view", "id")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    project: str
    view: str
    id: int
    def __init__(self, project: _Optional[str] = ..., view: _Optional[str] = ..., id: _Optional[int] = ...) -> None: ...

class CompleteBackfillResponse(_message.Message):
    __slots__ = ("revision", "is_void")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    IS_VOID_FIELD_NUMBER: _ClassVar[int]
    revision: int
    is_void: bool
    def __init__(self, revision: _Optional[int] = ..., is_void: _Optional[bool] = ...) -> None: ...

class ListBatchSourcesRequest(_message.Message):
    __slots__ = ("project", "min_revision")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    MIN_REVISION_FIELD_NUMBER: _ClassVar[int]
    project: str
    min_revision: int
    def __init__(self, project: _Optional[str] = ..., min_revision: _Optional[int] = ...) -> None: ...

class ListBatchSourcesResponse(_message.Message):
    __slots__ = ("sources", "now_us")
    SOURCES_FIELD_NUMBER: _ClassVar[int]
    NOW_US_FIELD_NUMBER: _ClassVar[int]
    sources: _containers.RepeatedCompositeFieldContainer[BatchSource]
    now_us: int
    def __init__(self, sources: _Optional[_Iterable[_Union[BatchSource, _Mapping]]] = ..., now_us: _Optional[int] = ...) -> None: ...

class BatchSource(_message.Message):
    __slots__ = ("project", "name", "connection", "query", "event_time", "start_us", "every_us", "ready_after_us", "due", "has_more_due", "overdue", "synced_through_us", "last_empty", "is_unserved", "problem")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    CONNECTION_FIELD_NUMBER: _ClassVar[int]
    QUERY_FIELD_NUMBER: _ClassVar[int]
    EVENT_TIME_FIELD_NUMBER: _ClassVar[int]
    START_US_FIELD_NUMBER: _ClassVar[int]
    EVERY_US_FIELD_NUMBER: _ClassVar[int]
    READY_AFTER_US_FIELD_NUMBER: _ClassVar[int]
    DUE_FIELD_NUMBER: _ClassVar[int]
    HAS_MORE_DUE_FIELD_NUMBER: _ClassVar[int]
    OVERDUE_FIELD_NUMBER: _ClassVar[int]
    SYNCED_THROUGH_US_FIELD_NUMBER: _ClassVar[int]
    LAST_EMPTY_FIELD_NUMBER: _ClassVar[int]
    IS_UNSERVED_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    project: str
    name: str
    connection: str
    query: str
    event_time: str
    start_us: int
    every_us: int
    ready_after_us: int
    due: _containers.RepeatedCompositeFieldContainer[EventPeriod]
    has_more_due: bool
    overdue: EventPeriod
    synced_through_us: int
    last_empty: EventPeriod
    is_unserved: bool
    problem: str
    def __init__(self, project: _Optional[str] = ..., name: _Optional[str] = ..., connection: _Optional[str] = ..., query: _Optional[str] = ..., event_time: _Optional[str] = ..., start_us: _Optional[int] = ..., every_us: _Optional[int] = ..., ready_after_us: _Optional[int] = ..., due: _Optional[_Iterable[_Union[EventPeriod, _Mapping]]] = ..., has_more_due: _Optional[bool] = ..., overdue: _Optional[_Union[EventPeriod, _Mapping]] = ..., synced_through_us: _Optional[int] = ..., last_empty: _Optional[_Union[EventPeriod, _Mapping]] = ..., is_unserved: _Optional[bool] = ..., problem: _Optional[str] = ...) -> None: ...

class FinishEmptyPeriodRequest(_message.Message):
    __slots__ = ("project", "name", "period")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PERIOD_FIELD_NUMBER: _ClassVar[int]
    project: str
    name: str
    period: EventPeriod
    def __init__(self, project: _Optional[str] = ..., name: _Optional[str] = ..., period: _Optional[_Union[EventPeriod, _Mapping]] = ...) -> None: ...

class ServePeriodsRequest(_message.Message):
    __slots__ = ("project", "view")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    project: str
    view: str
    def __init__(self, project: _Optional[str] = ..., view: _Optional[str] = ...) -> None: ...

class ListBuildsRequest(_message.Message):
    __slots__ = ("project", "name", "min_revision", "confirm_completion")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    MIN_REVISION_FIELD_NUMBER: _ClassVar[int]
    CONFIRM_COMPLETION_FIELD_NUMBER: _ClassVar[int]
    project: str
    name: str
    min_revision: int
    confirm_completion: bool
    def __init__(self, project: _Optional[str] = ..., name: _Optional[str] = ..., min_revision: _Optional[int] = ..., confirm_completion: _Optional[bool] = ...) -> None: ...

class ListBuildsResponse(_message.Message):
    __slots__ = ("views",)
    VIEWS_FIELD_NUMBER: _ClassVar[int]
    views: _containers.RepeatedCompositeFieldContainer[ViewBuildStatus]
    def __init__(self, views: _Optional[_Iterable[_Union[ViewBuildStatus, _Mapping]]] = ...) -> None: ...

class ViewBuildStatus(_message.Message):
    __slots__ = ("project", "view", "stream", "is_building", "progress", "began_at_us", "waiting_for", "problem", "unavailable_features", "complete_from_us", "withheld_features", "warnings")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    STREAM_FIELD_NUMBER: _ClassVar[int]
    IS_BUILDING_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    BEGAN_AT_US_FIELD_NUMBER: _ClassVar[int]
    WAITING_FOR_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    UNAVAILABLE_FEATURES_FIELD_NUMBER: _ClassVar[int]
    COMPLETE_FROM_US_FIELD_NUMBER: _ClassVar[int]
    WITHHELD_FEATURES_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    project: str
    view: str
    stream: str
    is_building: bool
    progress: float
    began_at_us: int
    waiting_for: _containers.RepeatedScalarFieldContainer[str]
    problem: str
    unavailable_features: _containers.RepeatedScalarFieldContainer[str]
    complete_from_us: int
    withheld_features: _containers.RepeatedScalarFieldContainer[str]
    warnings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, project: _Optional[str] = ..., view: _Optional[str] = ..., stream: _Optional[str] = ..., is_building: _Optional[bool] = ..., progress: _Optional[float] = ..., began_at_us: _Optional[int] = ..., waiting_for: _Optional[_Iterable[str]] = ..., problem: _Optional[str] = ..., unavailable_features: _Optional[_Iterable[str]] = ..., complete_from_us: _Optional[int] = ..., withheld_features: _Optional[_Iterable[str]] = ..., warnings: _Optional[_Iterable[str]] = ...) -> None: ...

class StatusDetails(_message.Message):
    __slots__ = ("code", "message", "details")
    CODE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    DETAILS_FIELD_NUMBER: _ClassVar[int]
    code: int
    message: str
    details: _containers.RepeatedCompositeFieldContainer[AnyMessage]
    def __init__(self, code: _Optional[int] = ..., message: _Optional[str] = ..., details: _Optional[_Iterable[_Union[AnyMessage, _Mapping]]] = ...) -> None: ...

class AnyMessage(_message.Message):
    __slots__ = ("type_url", "value")
    TYPE_URL_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    type_url: str
    value: bytes
    def __init__(self, type_url: _Optional[str] = ..., value: _Optional[bytes] = ...) -> None: ...

class ErrorInfo(_message.Message):
    __slots__ = ("reason", "domain")
    REASON_FIELD_NUMBER: _ClassVar[int]
    DOMAIN_FIELD_NUMBER: _ClassVar[int]
    reason: str
    domain: str
    def __init__(self, reason: _Optional[str] = ..., domain: _Optional[str] = ...) -> None: ...

class BadRequest(_message.Message):
    __slots__ = ("field_violations",)
    FIELD_VIOLATIONS_FIELD_NUMBER: _ClassVar[int]
    field_violations: _containers.RepeatedCompositeFieldContainer[FieldViolation]
    def __init__(self, field_violations: _Optional[_Iterable[_Union[FieldViolation, _Mapping]]] = ...) -> None: ...

class FieldViolation(_message.Message):
    __slots__ = ("field", "description")
    FIELD_FIELD_NUMBER: _ClassVar[int]
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    field: str
    description: str
    def __init__(self, field: _Optional[str] = ..., description: _Optional[str] = ...) -> None: ...

class RetryInfo(_message.Message):
    __slots__ = ("retry_delay",)
    RETRY_DELAY_FIELD_NUMBER: _ClassVar[int]
    retry_delay: RetryDelay
    def __init__(self, retry_delay: _Optional[_Union[RetryDelay, _Mapping]] = ...) -> None: ...

class RetryDelay(_message.Message):
    __slots__ = ("seconds", "nanos")
    SECONDS_FIELD_NUMBER: _ClassVar[int]
    NANOS_FIELD_NUMBER: _ClassVar[int]
    seconds: int
    nanos: int
    def __init__(self, seconds: _Optional[int] = ..., nanos: _Optional[int] = ...) -> None: ...
