package atoll

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"reflect"
	"slices"
	"time"

	"atoll/internal/wire"
)

// Row has one value for each join key or request feature: a number, string, []byte, bool, time.Time or nil.
// A request feature that is a vector is a []float32, []float64 or []int8.
type Row map[string]any

// Columns has a slice for each join key or feature, with one value for each row.
//
// The element is a bool, int32, int64, float32, float64, string, []byte or time.Time. Features of lists and vectors
// have slices of them: [][]float32 for vectors of float32 and float16, and [][]int8 for those of int8. A nil vector is
// null, and a nil list is empty. Use Nullable for other nulls.
type Columns map[string]any

// Nullable is a column with nulls. Null says which of the Values are null; these are ignored.
type Nullable struct {
	Values any
	Null   []bool
}

// pack returns numbers or bools as a packed field.
func pack[T any](values []T) [][]byte {
	data, err := binary.Append(nil, binary.LittleEndian, values)
	if err != nil {
		panic("atoll: slice without a fixed width: " + err.Error())
	}
	return [][]byte{data}
}

// unpack reads a packed field, which can arrive in several pieces.
func unpack[T any](pieces [][]byte) []T {
	data := bytes.Join(pieces, nil)
	values := make([]T, len(data)/binary.Size(*new(T)))
	if _, err := binary.Decode(data, binary.LittleEndian, values); err != nil {
		panic("atoll: slice without a fixed width: " + err.Error())
	}
	return values
}

func convert[From, To any](values []From, to func(From) To) []To {
	converted := make([]To, len(values))
	for i, value := range values {
		converted[i] = to(value)
	}
	return converted
}

// encodeKeys encodes the values of one join key or request feature.
func encodeKeys(name string, values any) (*wire.KeyColumn, error) {
	column := &wire.KeyColumn{Name: name}
	var null []bool
	if nullable, ok := values.(Nullable); ok {
		values, null = nullable.Values, nullable.Null
	}
	if slices.Contains(null, true) {
		column.Nulls = pack(null)[0]
	}
	switch values := values.(type) {
	case []int64:
		column.Ints = pack(values)
	case []int32:
		column.Ints = pack(convert(values, func(v int32) int64 { return int64(v) }))
	case []int:
		column.Ints = pack(convert(values, func(v int) int64 { return int64(v) }))
	case []bool:
		column.Ints = pack(convert(values, func(v bool) int64 {
			if v {
				return 1
			}
			return 0
		}))
	case []float64:
		column.Floats = pack(values)
	case []float32:
		column.Floats = pack(convert(values, func(v float32) float64 { return float64(v) }))
	case [][]float32:
		return encodeRequestVectors(name, values, null)
	case [][]float64:
		return encodeRequestVectors(name, values, null)
	case [][]int8:
		return encodeRequestVectors(name, values, null)
	case []time.Time:
		column.Ints = pack(convert(values, time.Time.UnixMicro))
	case []string:
		column.Strings = values
	case [][]byte:
		column.Blobs = values
	default:
		return nil, fmt.Errorf("atoll: join key %s has type %T, which keys cannot have", name, values)
	}
	if len(column.Ints) > 0 {
		_, isTimestamp := values.([]time.Time)
		column.IsTimestamp = &isTimestamp
	}
	return column, nil
}

// encodeShared encodes a single value of a join key.
func encodeShared(name string, value any) (*wire.KeyColumn, error) {
	if value == nil {
		return &wire.KeyColumn{Name: name, Nulls: []byte{1}}, nil
	}
	values := reflect.MakeSlice(reflect.SliceOf(reflect.TypeOf(value)), 0, 1)
	return encodeKeys(name, reflect.Append(values, reflect.ValueOf(value)).Interface())
}

// encodeFeature encodes the values of one feature. The column names its type, so the gateway refuses it if the
// feature has another one. The types of the view are needed only for values that can be vectors.
func encodeFeature(name string, values any, types featureTypes) (*wire.Column, error) {
	var null []bool
	if nullable, ok := values.(Nullable); ok {
		values, null = nullable.Values, nullable.Null
		if rows := reflect.ValueOf(values); rows.Kind() == reflect.Slice && len(null) > 0 && rows.Len() != len(null) {
			return nil, fmt.Errorf(
				"atoll: feature %s has %d Values and %d entries in Null; give one of each for each row",
				name, rows.Len(), len(null),
			)
		}
	}
	if vector, ok := types.vector(name); ok && canBeVectors(values) {
		return encodeVectors(name, values, null, vector)
	}
	column := &wire.Column{Feature: name, Cells: encodeCells(null)}
	switch values := values.(type) {
	case []bool:
		column.Type, column.Bools = wire.Type_TYPE_BOOL, pack(values)
	case []int32:
		column.Type, column.I32 = wire.Type_TYPE_INT32, pack(values)
	case []int64:
		column.Type, column.I64 = wire.Type_TYPE_INT64, pack(values)
	case []float32:
		column.Type, column.F32 = wire.Type_TYPE_FLOAT32, pack(values)
	case []float64:
		column.Type, column.F64 = wire.Type_TYPE_FLOAT64, pack(values)
	case []time.Time:
		column.Type, column.I64 = wire.Type_TYPE_TIMESTAMP, pack(convert(values, time.Time.UnixMicro))
	case []string:
		column.Type, column.Strings = wire.Type_TYPE_STRING, values
	case [][]byte:
		column.Type, column.Blobs = wire.Type_TYPE_BYTES, values
	case [][]bool:
		column.Type, column.Bools = wire.Type_TYPE_BOOL, pack(flatten(values, column))
	case [][]int32:
		column.Type, column.I32 = wire.Type_TYPE_INT32, pack(flatten(values, column))
	case [][]int64:
		column.Type, column.I64 = wire.Type_TYPE_INT64, pack(flatten(values, column))
	case [][]float32:
		column.Type, column.F32 = wire.Type_TYPE_FLOAT32, pack(flatten(values, column))
	case [][]float64:
		column.Type, column.F64 = wire.Type_TYPE_FLOAT64, pack(flatten(values, column))
	case [][]time.Time:
		column.Type, column.I64 = wire.Type_TYPE_TIMESTAMP, pack(convert(flatten(values, column), time.Time.UnixMicro))
	case [][]string:
		column.Type, column.Strings = wire.Type_TYPE_STRING, flatten(values, column)
	case [][][]byte:
		column.Type, column.Blobs = wire.Type_TYPE_BYTES, flatten(values, column)
	case [][]int8:
		return nil, fmt.Errorf("atoll: the view has no vector of int8 with the name %s; check its name and type", name)
	default:
		return nil, fmt.Errorf("atoll: feature %s has type %T; see Columns for the types", name, values)
	}
	return column, nil
}

// encodeCells says for each row whether it sets a value (1) or null (2).
func encodeCells(null []bool) []byte {
	return convert(null, func(isNull bool) byte {
		if isNull {
			return 2
		}
		return 1
	})
}

// flatten returns the elements of all lists, and makes column a column of lists with their ends.
func flatten[T any](lists [][]T, column *wire.Column) []T {
	column.List = true
	var elements []T
	for _, list := range lists {
		elements = append(elements, list...)
		column.Ends = append(column.Ends, uint32(len(elements)))
	}
	return elements
}

// decode returns the values of a column as a slice, with one value for each row that the column has.
func decode(column *wire.Column) (any, error) {
	switch column.Type {
	case wire.Type_TYPE_BOOL:
		return group(column, unpack[bool](column.Bools)), nil
	case wire.Type_TYPE_INT32:
		return group(column, unpack[int32](column.I32)), nil
	case wire.Type_TYPE_INT64:
		return group(column, unpack[int64](column.I64)), nil
	case wire.Type_TYPE_FLOAT32:
		return group(column, unpack[float32](column.F32)), nil
	case wire.Type_TYPE_FLOAT64:
		return group(column, unpack[float64](column.F64)), nil
	case wire.Type_TYPE_TIMESTAMP:
		toTime := func(micros int64) time.Time { return time.UnixMicro(micros).UTC() }
		return group(column, convert(unpack[int64](column.I64), toTime)), nil
	case wire.Type_TYPE_STRING:
		return group(column, column.Strings), nil
	case wire.Type_TYPE_BYTES:
		return group(column, column.Blobs), nil
	case wire.Type_TYPE_INT8:
		return group(column, unpack[int8]([][]byte{column.Raw})), nil
	case wire.Type_TYPE_FLOAT16:
		return group(column, convert(unpack[uint16]([][]byte{column.Raw}), fromHalf)), nil
	}
	return nil, fmt.Errorf("atoll: feature %s has type %s, which this client does not know", column.Feature, column.Type)
}

// group splits the elements of lists and vectors into rows.
func group[T any](column *wire.Column, elements []T) any {
	if column.Dimension == 0 && !column.List {
		return elements
	}
	ends := column.Ends
	if column.Dimension > 0 {
		ends = nil
		for end := column.Dimension; int(end) <= len(elements); end += column.Dimension {
			ends = append(ends, end)
		}
	}
	rows := make([][]T, len(ends))
	var start uint32
	for i, end := range ends {
		rows[i] = elements[start:end:end]
		start = end
	}
	return rows
}
