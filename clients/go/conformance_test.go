package atoll_test

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"math"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"atoll"
)

// conformance/README.md describes the cases in this folder, which all clients share.
const conformanceFolder = "../../conformance/clients/"

type jsonColumns map[string][]json.RawMessage

type conformanceStep struct {
	Write *struct {
		View           string
		Keys, Features jsonColumns
		EventTimes     []string `json:"event_times"`
	}
	Lookup *struct {
		Service         string
		Features        []string
		Shared          map[string]json.RawMessage
		Rows            jsonColumns
		WithoutDefaults bool `json:"without_defaults"`
	}
	Error   string
	Written writeOutcome
	Columns []struct {
		Name     string
		Values   []json.RawMessage
		Statuses []string
	}
	Matrix [][]*float64
}

type writeOutcome struct {
	Accepted, Superseded, Expired int
	Rejected                      []rejection
}

type rejection struct {
	Row    int
	Reason string
}

// codec converts the values of one type from JSON, and reads them from a result.
type codec struct {
	element reflect.Type
	read    func(result *atoll.LookupResult, feature string) (any, error)
}

func newCodec[T any]() codec {
	return codec{reflect.TypeFor[T](), func(result *atoll.LookupResult, feature string) (any, error) {
		return atoll.Values[T](result, feature)
	}}
}

var codecs = map[string]codec{
	"bool": newCodec[bool](), "list<bool>": newCodec[[]bool](),
	"int32": newCodec[int32](), "list<int32>": newCodec[[]int32](),
	"int64": newCodec[int64](), "list<int64>": newCodec[[]int64](),
	"float32": newCodec[float32](), "list<float32>": newCodec[[]float32](),
	"float64": newCodec[float64](), "list<float64>": newCodec[[]float64](),
	"string": newCodec[string](), "list<string>": newCodec[[]string](),
	"bytes": newCodec[[]byte](), "list<bytes>": newCodec[[][]byte](),
	"timestamp": newCodec[time.Time](), "list<timestamp>": newCodec[[]time.Time](),
	"vector<float32, 2>": newCodec[[]float32](),
	"vector<float16, 2>": newCodec[[]float32](),
	"vector<int8, 2>":    newCodec[[]int8](),
}

var statusNames = map[atoll.Status]string{
	atoll.Present:       "PRESENT",
	atoll.NullValue:     "NULL_VALUE",
	atoll.NotFound:      "NOT_FOUND",
	atoll.OutsideMaxAge: "OUTSIDE_MAX_AGE",
}

// caseRunner runs the steps of one case.
type caseRunner struct {
	*testing.T
	ctx    context.Context
	client *atoll.Client
	types  map[string]string
	token  []byte
}

func TestClientPassesTheSharedCases(t *testing.T) {
	apply(conformanceFolder + "definitions.yaml")
	var file struct {
		Types map[string]string
		Cases []struct {
			Name  string
			Types map[string]string
			Steps []conformanceStep
		}
	}
	text, err := os.ReadFile(conformanceFolder + "cases.json")
	if err := errors.Join(err, json.Unmarshal(text, &file)); err != nil || len(file.Cases) == 0 {
		t.Fatalf("cannot read any cases: %v", err)
	}
	client, err := atoll.NewClient(address, "conformance")
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	for _, testCase := range file.Cases {
		t.Run(testCase.Name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
			defer cancel()
			runner := caseRunner{T: t, ctx: ctx, client: client, types: maps.Clone(file.Types)}
			maps.Copy(runner.types, testCase.Types)
			for _, step := range testCase.Steps {
				if step.Write != nil {
					runner.write(step)
				} else {
					runner.lookUp(step)
				}
			}
		})
	}
}

func (r *caseRunner) write(step conformanceStep) {
	request := atoll.WriteRequest{
		View:     step.Write.View,
		Keys:     r.parseColumns(step.Write.Keys),
		Features: r.parseColumns(step.Write.Features),
	}
	for _, text := range step.Write.EventTimes {
		eventTime := time.Now()
		if text != "now" {
			r.require(eventTime.UnmarshalText([]byte(text)))
		}
		request.EventTimes = append(request.EventTimes, eventTime)
	}
	result, err := r.client.Write(r.ctx, request)
	if len(step.Written.Rejected) > 0 {
		result = expectFailure(r.T, err, step.Written.Rejected[0].Reason).Result
	} else if r.checkError(step, err) {
		return
	}
	r.token = result.Token
	outcome := writeOutcome{result.Accepted, result.Superseded, result.Expired, []rejection{}}
	for _, row := range result.Rejected {
		outcome.Rejected = append(outcome.Rejected, rejection{row.Row, row.Reason})
	}
	r.expectEqual("the outcome of the write", outcome, step.Written)
}

func (r *caseRunner) lookUp(step conformanceStep) {
	request := atoll.LookupRequest{
		Service:    step.Lookup.Service,
		Features:   step.Lookup.Features,
		Shared:     atoll.Row{},
		Rows:       r.parseColumns(step.Lookup.Rows),
		NoDefaults: step.Lookup.WithoutDefaults,
		Token:      r.token,
	}
	for name, value := range step.Lookup.Shared {
		request.Shared[name] = r.parseValue(name, value)
	}
	result, err := r.client.Lookup(r.ctx, request)
	if r.checkError(step, err) {
		return
	}
	if step.Columns != nil {
		r.checkColumns(step, result)
	}
	if step.Matrix != nil {
		checkMatrix(r, step.Matrix, result.Matrix)
		checkMatrix(r, step.Matrix, result.Matrix64)
	}
}

func (r *caseRunner) checkColumns(step conformanceStep, result *atoll.LookupResult) {
	var names []string
	for _, column := range step.Columns {
		names = append(names, column.Name)
		_, feature, _ := strings.Cut(column.Name, ":")
		statuses, err := result.Statuses(column.Name)
		r.require(err)
		values, err := codecs[r.types[feature]].read(result, column.Name)
		r.require(err)
		r.expectEqual("the number of values", reflect.ValueOf(values).Len(), len(column.Values))
		for row, text := range column.Values {
			r.expectEqual("a status of "+column.Name, statusNames[statuses[row]], column.Statuses[row])
			if expected := r.parseValue(feature, text); expected != nil {
				r.expectEqual("a value of "+column.Name, reflect.ValueOf(values).Index(row).Interface(), expected)
			}
		}
	}
	r.expectEqual("the list of columns", result.Columns, names)
}

func checkMatrix[F float32 | float64](r *caseRunner, rows [][]*float64, read func() ([]F, int, error)) {
	matrix, width, err := read()
	r.require(err)
	r.expectEqual("the size of the matrix", []int{len(matrix), width}, []int{len(rows) * len(rows[0]), len(rows[0])})
	for index, expected := range slices.Concat(rows...) {
		if expected != nil {
			r.expectEqual("a number of the matrix", matrix[index], F(*expected))
		} else if !math.IsNaN(float64(matrix[index])) {
			r.Fatalf("number %d of the matrix is %v, expected NaN", index, matrix[index])
		}
	}
}

// parseValue returns nil for null.
func (r *caseRunner) parseValue(name string, text json.RawMessage) any {
	if string(text) == "null" {
		return nil
	}
	value := reflect.New(codecs[r.types[name]].element)
	r.require(json.Unmarshal(text, value.Interface()))
	return value.Elem().Interface()
}

func (r *caseRunner) parseColumns(columns jsonColumns) atoll.Columns {
	parsed := atoll.Columns{}
	for name, texts := range columns {
		values := reflect.MakeSlice(reflect.SliceOf(codecs[r.types[name]].element), len(texts), len(texts))
		null := make([]bool, len(texts))
		for row, text := range texts {
			if value := r.parseValue(name, text); value != nil {
				values.Index(row).Set(reflect.ValueOf(value))
			} else {
				null[row] = true
			}
		}
		parsed[name] = values.Interface()
		if slices.Contains(null, true) {
			parsed[name] = atoll.Nullable{Values: values.Interface(), Null: null}
		}
	}
	return parsed
}

// checkError compares err with what the step expects, and reports whether the step expects an error.
func (r *caseRunner) checkError(step conformanceStep, err error) bool {
	if step.Error == "" {
		r.require(err)
		return false
	}
	if failure := new(atoll.Error); !errors.As(err, &failure) || failure.Reason != step.Error {
		r.Errorf("the error is %v, expected the reason %s", err, step.Error)
	}
	return true
}

func (r *caseRunner) require(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

func (r *caseRunner) expectEqual(subject string, actual, expected any) {
	r.Helper()
	if !reflect.DeepEqual(actual, expected) {
		r.Fatalf("%s is %#v, expected %#v", subject, actual, expected)
	}
}
