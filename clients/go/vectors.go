package atoll

import (
	"fmt"
	"math"
	"slices"

	"atoll/internal/wire"
)

// halfOverflow is the smallest number that rounds to infinity as a float16.
const halfOverflow = 65520

// vectorType is the type vector<element, dimension>.
type vectorType struct {
	element   string
	dimension int
}

// canBeVectors says whether only the definition of the feature tells how to encode these values.
func canBeVectors(values any) bool {
	switch values := values.(type) {
	case Nullable:
		return canBeVectors(values.Values)
	case [][]float32, [][]int8:
		return true
	}
	return false
}

// encodeVectors encodes the values of a vector feature. Without entries in null, the nil vectors are null.
func encodeVectors(name string, values any, null []bool, vector vectorType) (*wire.Column, error) {
	column := &wire.Column{Feature: name, Dimension: uint32(vector.dimension)}
	floats, areFloats := values.([][]float32)
	integers, areIntegers := values.([][]int8)
	switch {
	case areFloats && vector.element == "float32":
		elements, err := joinVectors(floats, null, column)
		if err != nil {
			return nil, err
		}
		column.Type, column.F32 = wire.Type_TYPE_FLOAT32, pack(elements)
	case areFloats && vector.element == "float16":
		elements, err := joinVectors(floats, null, column)
		if err != nil {
			return nil, err
		}
		for i, element := range elements {
			if size := math.Abs(float64(element)); size >= halfOverflow && !math.IsInf(size, 0) {
				return nil, fmt.Errorf(
					"atoll: feature %s has %v in row %d, which is outside the range of float16; scale the vector",
					name, element, i/vector.dimension,
				)
			}
		}
		column.Type, column.Raw = wire.Type_TYPE_FLOAT16, pack(convert(elements, toHalf))[0]
	case areIntegers && vector.element == "int8":
		elements, err := joinVectors(integers, null, column)
		if err != nil {
			return nil, err
		}
		column.Type, column.Raw = wire.Type_TYPE_INT8, pack(elements)[0]
	default:
		return nil, fmt.Errorf(
			"atoll: feature %s is a vector of %s, and %T is given; see Columns for the types",
			name, vector.element, values,
		)
	}
	return column, nil
}

// encodeRequestVectors encodes a request feature that is a vector. The gateway converts the elements to the type of
// the feature. Without entries in null, the nil vectors are null.
func encodeRequestVectors[T float32 | float64 | int8](name string, vectors [][]T, null []bool) (*wire.KeyColumn, error) {
	if len(null) == 0 {
		null = convert(vectors, func(vector []T) bool { return vector == nil })
	}
	if len(null) != len(vectors) {
		return nil, fmt.Errorf(
			"atoll: request feature %s has %d Values and %d entries in Null; give one of each for each row",
			name, len(vectors), len(null),
		)
	}
	column := &wire.KeyColumn{Name: name}
	if slices.Contains(null, true) {
		column.Nulls = pack(null)[0]
	}
	first := slices.Index(null, false)
	if first < 0 {
		return column, nil
	}
	column.Dimension = uint32(len(vectors[first]))
	if column.Dimension == 0 {
		return nil, fmt.Errorf("atoll: request feature %s has no elements in row %d; give nil for null", name, first)
	}
	elements, err := joinVectors(vectors, null, &wire.Column{Feature: name, Dimension: column.Dimension})
	if err != nil {
		return nil, err
	}
	column.Floats = pack(convert(elements, func(element T) float64 { return float64(element) }))
	return column, nil
}

// joinVectors returns the elements of all vectors, with zeros for null rows, and sets the cells of column.
func joinVectors[T any](vectors [][]T, null []bool, column *wire.Column) ([]T, error) {
	if len(null) == 0 {
		null = convert(vectors, func(vector []T) bool { return vector == nil })
	}
	column.Cells = encodeCells(null)
	dimension := int(column.Dimension)
	elements := make([]T, len(vectors)*dimension)
	for row, vector := range vectors {
		if null[row] {
			continue
		}
		if len(vector) != dimension {
			return nil, fmt.Errorf(
				"atoll: feature %s has %d elements in row %d; give %d for each row that is not null",
				column.Feature, len(vector), row, dimension,
			)
		}
		copy(elements[row*dimension:], vector)
	}
	return elements, nil
}

// toHalf returns the nearest number of 16 bits (IEEE 754), and the even one of two that are equally near.
func toHalf(value float32) uint16 {
	sign := uint16(math.Float32bits(value)>>16) & 0x8000
	size := math.Abs(float64(value))
	switch {
	case math.IsNaN(size):
		return sign | 0x7e00
	case size >= halfOverflow:
		return sign | 0x7c00
	case size < 0x1p-14:
		return sign | uint16(math.RoundToEven(size*0x1p24))
	}
	// The leading bit of the fraction adds one to the exponent, and so does a fraction that rounds up to 1.
	fraction, exponent := math.Frexp(size)
	return sign | (uint16(exponent+13)<<10 + uint16(math.RoundToEven(fraction*0x1p11)))
}

// fromHalf converts a number of 16 bits (IEEE 754).
func fromHalf(half uint16) float32 {
	sign := uint32(half&0x8000) << 16
	exponent, fraction := uint32(half>>10&0x1f), uint32(half&0x3ff)
	switch exponent {
	case 0:
		value := float32(fraction) / (1 << 24)
		return math.Float32frombits(math.Float32bits(value) | sign)
	case 0x1f:
		return math.Float32frombits(sign | 0xff<<23 | fraction<<13)
	}
	return math.Float32frombits(sign | (exponent+112)<<23 | fraction<<13)
}
