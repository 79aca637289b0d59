package atoll

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"atoll/internal/wire"
)

// Status says whether there is a value, and if not, why.
type Status uint8

const (
	// Present means that there is a value.
	Present Status = 1
	// NullValue means that a null was written.
	NullValue Status = 2
	// NotFound means that the row does not exist, or that this feature of it was never set.
	NotFound Status = 3
	// OutsideMaxAge means that the value is older than the ttl of its view.
	OutsideMaxAge Status = 4
	// Unavailable means that the value could not be read now. Only lookups with ServeUnavailable return it.
	Unavailable Status = 5
)

// defaulted is added to the status of a value that is the feature's default.
const defaulted = 16

// LookupRequest selects features, and the entities for which they are read.
type LookupRequest struct {
	// Service is the name of a feature service. Its columns and their order never change.
	Service string
	// Features lists features instead of a service: "view:feature", "view@version:feature" or "view:*".
	Features []string
	// Shared has the join keys of the entity that all rows share, such as the user, and request features.
	// A key that is nil finds no row.
	Shared Row
	// Rows has the join keys of the rows, such as the candidates: at most 10,000.
	Rows Columns
	// Token is the token of an earlier result that this lookup must reflect.
	Token []byte
	// MaxStaleness limits how old the data may be. Zero means no limit.
	MaxStaleness time.Duration
	// ServeStale returns older data with Stale set. Otherwise the lookup fails with the reason STALE.
	ServeStale bool
	// ServeUnavailable returns the other values if some cannot be read; see Complete. Otherwise the lookup fails with
	// the reason VALUE_UNAVAILABLE.
	ServeUnavailable bool
	// NoDefaults leaves values missing that features with a default would have.
	NoDefaults bool
	// RequestID is your name for this lookup, of at most 128 bytes. If the service logs the lookup, the log contains
	// the name, so that you can join labels to the features later. Unlike the id of a write, it has no effect on retries.
	RequestID string
}

// LookupResult has the features of all rows.
type LookupResult struct {
	// Columns are the names of the features, as "view:feature".
	Columns []string
	// Rows is the number of rows. It is 1 if the request had only a shared entity.
	Rows int
	// Stale says that the data is older than requested.
	Stale bool
	// Region is the region whose replicas answered.
	Region string
	// Token can be given to a later call that must see at least this data.
	Token []byte

	response *wire.LookupResponse
}

// Lookup returns the features of one shared entity and of any number of rows. It ends at the deadline of ctx.
func (c *Client) Lookup(ctx context.Context, request LookupRequest) (*LookupResult, error) {
	message := &wire.LookupRequest{
		Project:    c.project,
		Token:      request.Token,
		NoDefaults: request.NoDefaults,
		RequestId:  request.RequestID,
	}
	if request.Service != "" {
		message.Select = &wire.LookupRequest_Service{Service: request.Service}
	} else {
		message.Select = &wire.LookupRequest_Features{Features: &wire.Features{Names: request.Features}}
	}
	if request.MaxStaleness > 0 {
		micros := uint64(request.MaxStaleness.Microseconds())
		message.MaxStalenessUs = &micros
	}
	if request.ServeStale {
		message.OnStale = wire.OnStale_SERVE
	}
	if request.ServeUnavailable {
		message.OnUnavailable = wire.OnUnavailable_ON_UNAVAILABLE_SERVE
	}
	for name, value := range request.Shared {
		column, err := encodeShared(name, value)
		if err != nil {
			return nil, err
		}
		message.Shared = append(message.Shared, column)
	}
	for name, values := range request.Rows {
		column, err := encodeKeys(name, values)
		if err != nil {
			return nil, err
		}
		message.Rows = append(message.Rows, column)
	}
	response := &wire.LookupResponse{}
	if err := c.call(ctx, "FeatureService/Lookup", message, response); err != nil {
		return nil, err
	}
	result := &LookupResult{
		Rows:     int(response.RowCount),
		Stale:    response.Stale,
		Region:   response.Region,
		Token:    response.Token,
		response: response,
	}
	if len(request.Rows) == 0 {
		result.Rows = 1
	}
	for _, column := range response.Columns {
		result.Columns = append(result.Columns, column.Feature)
	}
	return result, nil
}

// Complete reports whether Atoll could read every value, so that none has the status Unavailable. Values that are
// null, expired or were never written do not make a result incomplete.
func (r *LookupResult) Complete() bool {
	return !slices.ContainsFunc(r.response.Statuses, func(statuses []byte) bool {
		return bytes.IndexByte(statuses, byte(Unavailable)) >= 0
	})
}

// Values returns one feature for all rows. T is the type of a value, as in Columns; vectors of float16 have []float32,
// and those of int8 have []int8. A missing value is the zero value of T; see Statuses.
func Values[T any](result *LookupResult, feature string) ([]T, error) {
	column, err := result.column(feature)
	if err != nil {
		return nil, err
	}
	decoded, err := decode(column)
	if err != nil {
		return nil, err
	}
	values, ok := decoded.([]T)
	if !ok {
		return nil, fmt.Errorf("atoll: feature %s has values of type %T, not %T", feature, decoded, values)
	}
	if column.Shared {
		values = slices.Repeat(values, result.Rows)
	}
	return values, nil
}

// Statuses returns a status for each value of a feature. A default has the status that explains why it is there.
func (r *LookupResult) Statuses(feature string) ([]Status, error) {
	column, err := r.column(feature)
	if err != nil {
		return nil, err
	}
	statuses := make([]Status, r.Rows)
	for row := range statuses {
		statuses[row] = Status(r.status(column, row) &^ defaulted)
	}
	return statuses, nil
}

// Matrix returns all features as rows of equal width, one after the other, as models expect them.
//
// A vector takes as many elements as it has, and a last_n list is filled up to its n with NaN. Bools are 0 and 1, times
// are seconds since 1970, a string is its index among the feature's categories, and missing values and other strings
// are NaN. Other types are an error.
func (r *LookupResult) Matrix() (matrix []float32, width int, err error) {
	return newMatrix[float32](r)
}

// Matrix64 is like Matrix, but does not round the values to float32. Use it for a model that was trained on float64.
func (r *LookupResult) Matrix64() (matrix []float64, width int, err error) {
	return newMatrix[float64](r)
}

type float interface{ float32 | float64 }

func newMatrix[F float](r *LookupResult) (matrix []F, width int, err error) {
	for _, column := range r.response.Columns {
		width += matrixWidth(column)
	}
	matrix = make([]F, r.Rows*width)
	start := 0
	for _, column := range r.response.Columns {
		values, err := floats[F](column)
		if err != nil {
			return nil, 0, err
		}
		size := matrixWidth(column)
		if column.List {
			values = padLists(values, column.Ends, size)
		}
		for row := range r.Rows {
			cells := matrix[row*width+start:][:size]
			if status := r.status(column, row); status != uint8(Present) && status < defaulted {
				for i := range cells {
					cells[i] = F(math.NaN())
				}
			} else if column.Shared {
				copy(cells, values)
			} else {
				copy(cells, values[row*size:])
			}
		}
		start += size
	}
	return matrix, width, nil
}

func matrixWidth(column *wire.Column) int {
	return int(max(column.Dimension, column.MaxLength, 1))
}

// padLists gives each list the same length.
func padLists[F float](elements []F, ends []uint32, length int) []F {
	padded := slices.Repeat([]F{F(math.NaN())}, len(ends)*length)
	var start uint32
	for row, end := range ends {
		copy(padded[row*length:][:length], elements[start:end])
		start = end
	}
	return padded
}

func (r *LookupResult) column(feature string) (*wire.Column, error) {
	index := slices.Index(r.Columns, feature)
	if index < 0 {
		return nil, fmt.Errorf("atoll: the result has no feature %s; it has %v", feature, r.Columns)
	}
	return r.response.Columns[index], nil
}

// status returns the status byte of a value. Columns without statuses have only present values.
func (r *LookupResult) status(column *wire.Column, row int) uint8 {
	if column.Statuses == 0 {
		return uint8(Present)
	}
	statuses := r.response.Statuses[column.Statuses-1]
	if column.Shared {
		row = 0
	}
	return statuses[row]
}

// floats returns all elements of a numeric column.
func floats[F float](column *wire.Column) ([]F, error) {
	if !column.List || column.MaxLength > 0 {
		switch column.Type {
		case wire.Type_TYPE_BOOL:
			return convert(unpack[uint8](column.Bools), func(v uint8) F { return F(v) }), nil
		case wire.Type_TYPE_INT32:
			return convert(unpack[int32](column.I32), func(v int32) F { return F(v) }), nil
		case wire.Type_TYPE_INT64:
			return convert(unpack[int64](column.I64), func(v int64) F { return F(v) }), nil
		case wire.Type_TYPE_FLOAT32:
			return convert(unpack[float32](column.F32), func(v float32) F { return F(v) }), nil
		case wire.Type_TYPE_FLOAT64:
			return convert(unpack[float64](column.F64), func(v float64) F { return F(v) }), nil
		case wire.Type_TYPE_TIMESTAMP:
			return convert(unpack[int64](column.I64), func(v int64) F { return F(float64(v) / 1e6) }), nil
		case wire.Type_TYPE_STRING:
			if len(column.Categories) > 0 {
				return convert(column.Strings, func(v string) F {
					if index := slices.Index(column.Categories, v); index >= 0 {
						return F(index)
					}
					return F(math.NaN())
				}), nil
			}
		case wire.Type_TYPE_INT8:
			return convert(unpack[int8]([][]byte{column.Raw}), func(v int8) F { return F(v) }), nil
		case wire.Type_TYPE_FLOAT16:
			return convert(unpack[uint16]([][]byte{column.Raw}), func(v uint16) F { return F(fromHalf(v)) }), nil
		}
	}
	return nil, fmt.Errorf("atoll: a matrix has only numbers, and feature %s is not numeric; use Values", column.Feature)
}
