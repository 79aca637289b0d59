package atoll_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"atoll"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// The Python client is tested with the same definitions.
const definitions = "../python/tests/definitions/lab.yaml"

// A debug build on a busy machine needs a while.
const startTimeout = time.Minute

var address, binary, serverLog string

func TestMain(m *testing.M) {
	os.Exit(runWithServer(m))
}

// runWithServer starts the server in ATOLL_BINARY, or atoll on the PATH, and runs the tests.
func runWithServer(m *testing.M) int {
	binary = os.Getenv("ATOLL_BINARY")
	if binary == "" {
		binary, _ = exec.LookPath("atoll")
	}
	if binary == "" {
		fmt.Println("skipped: set ATOLL_BINARY to the atoll binary, or put it on the PATH")
		if os.Getenv("CI") == "true" {
			return 1
		}
		return 0
	}
	folder, err := os.MkdirTemp("", "atoll-go-")
	if err != nil {
		panic(err)
	}
	defer os.RemoveAll(folder)
	port := findPort()
	address = fmt.Sprintf("127.0.0.1:%d", port)
	server := exec.Command(binary, "serve", "--single", "--port", fmt.Sprint(port), "--data-dir", folder)
	// The test of traces needs a server that logs each lookup as slow.
	server.Env = append(os.Environ(), "ATOLL_LOG__SLOW_LOOKUP=1us")
	output, err := os.CreateTemp("", "atoll-go-log-")
	if err != nil {
		panic(err)
	}
	defer os.Remove(output.Name())
	defer output.Close()
	serverLog, server.Stdout, server.Stderr = output.Name(), output, output
	if err := server.Start(); err != nil {
		panic(err)
	}
	defer server.Wait()
	defer server.Process.Signal(os.Interrupt)
	waitUntilReady(port)
	apply(filepath.FromSlash(definitions))
	return m.Run()
}

func apply(path string) {
	command := exec.Command(binary, "apply", "--yes", path)
	command.Env = append(os.Environ(), "ATOLL_GATEWAY="+address)
	if output, err := command.CombinedOutput(); err != nil {
		panic(string(output))
	}
}

// define applies definitions to the project lab.
func define(t *testing.T, text string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "definitions.yaml")
	if err := os.WriteFile(path, []byte("project: lab\n"+text), 0o600); err != nil {
		t.Fatal(err)
	}
	apply(path)
}

// addView applies a view of the entity user.
func addView(t *testing.T, name, features string) {
	t.Helper()
	define(t, fmt.Sprintf("views: [{ name: %s, entity: user, features: [%s] }]", name, features))
}

// findPort returns a port that is free together with the following one, which HTTP uses.
func findPort() int {
	for port := 27200; port < 27300; port += 2 {
		first, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
		if err != nil {
			continue
		}
		second, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port+1))
		first.Close()
		if err == nil {
			second.Close()
			return port
		}
	}
	panic("no two free ports from 27200 to 27300")
}

func waitUntilReady(port int) {
	for end := time.Now().Add(startTimeout); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		response, err := http.Get(fmt.Sprintf("http://127.0.0.1:%d/readyz", port+1))
		if err != nil {
			continue
		}
		response.Body.Close()
		if response.StatusCode == http.StatusOK {
			return
		}
	}
	panic("the server did not become ready")
}

func newClient(t *testing.T) (*atoll.Client, context.Context) {
	t.Helper()
	client, err := atoll.NewClient(address, "lab")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	t.Cleanup(func() {
		cancel()
		client.Close()
	})
	return client, ctx
}

func write(t *testing.T, client *atoll.Client, ctx context.Context, request atoll.WriteRequest) *atoll.WriteResult {
	t.Helper()
	written, err := client.Write(ctx, request)
	if err != nil {
		t.Fatal(err)
	}
	return written
}

func expectValues[T any](t *testing.T, result *atoll.LookupResult, feature string, expected ...T) {
	t.Helper()
	values, err := atoll.Values[T](result, feature)
	if err != nil {
		t.Fatal(err)
	}
	if !reflect.DeepEqual(values, expected) {
		t.Errorf("%s is %v, expected %v", feature, values, expected)
	}
}

func TestValuesOfAllTypesComeBackUnchanged(t *testing.T) {
	client, ctx := newClient(t)
	noon := time.Date(2026, 6, 1, 12, 0, 0, 1000, time.UTC)
	written := write(t, client, ctx, atoll.WriteRequest{
		View: "profile",
		Keys: atoll.Columns{"user_id": []int{1}},
		Features: atoll.Columns{
			"orders":    []int64{1<<53 + 1},
			"level":     []int32{-7},
			"spend":     []float64{0.1},
			"ratio":     []float32{0.5},
			"active":    []bool{true},
			"country":   []string{"Österreich"},
			"secret":    [][]byte{{0, 255}},
			"seen_at":   []time.Time{noon},
			"recent":    [][]string{{"a", "", "ß"}},
			"counts":    [][]int64{{1<<53 + 1, 2}},
			"embedding": [][]float32{{1, 2, 3, 4.5}},
		},
	})
	result, err := client.Lookup(ctx, atoll.LookupRequest{
		Features: []string{"profile:*"},
		Shared:   atoll.Row{"user_id": 1},
		Token:    written.Token,
	})
	if err != nil {
		t.Fatal(err)
	}
	expectValues(t, result, "profile:orders", int64(1<<53+1))
	expectValues(t, result, "profile:level", int32(-7))
	expectValues(t, result, "profile:spend", 0.1)
	expectValues(t, result, "profile:ratio", float32(0.5))
	expectValues(t, result, "profile:active", true)
	expectValues(t, result, "profile:country", "Österreich")
	expectValues(t, result, "profile:secret", []byte{0, 255})
	expectValues(t, result, "profile:seen_at", noon)
	expectValues(t, result, "profile:recent", []string{"a", "", "ß"})
	expectValues(t, result, "profile:counts", []int64{1<<53 + 1, 2})
	expectValues(t, result, "profile:embedding", []float32{1, 2, 3, 4.5})
}

func TestEventsBecomeCountsAndPaddedLists(t *testing.T) {
	view := `{ name: reading, entity: user, events: { fields: [{ name: page, type: int32 }] }, features: [` +
		`{ name: pages, aggregate: count, window: 1h }, { name: last, aggregate: last_n, of: page, n: 3, window: 1h }] }`
	define(t, "views: ["+view+"]")
	client, ctx := newClient(t)
	written := write(t, client, ctx, atoll.WriteRequest{
		View:       "reading",
		Keys:       atoll.Columns{"user_id": []int64{1, 2, 1}},
		Features:   atoll.Columns{"page": []int32{5, 6, 7}},
		EventTimes: []time.Time{time.Now()},
	})
	result, err := client.Lookup(ctx, atoll.LookupRequest{
		Features: []string{"reading:*"},
		Rows:     atoll.Columns{"user_id": []int64{1, 2, 3}},
		Token:    written.Token,
	})
	if err != nil {
		t.Fatal(err)
	}
	matrix, width, err := result.Matrix()
	if text := fmt.Sprint(matrix, width, err); text != "[2 7 5 NaN 1 6 NaN NaN 0 NaN NaN NaN] 4 <nil>" {
		t.Fatal(text)
	}
}

func TestMatrixHasOneRowForEachCandidate(t *testing.T) {
	client, ctx := newClient(t)
	user := write(t, client, ctx, atoll.WriteRequest{
		View:     "profile",
		Keys:     atoll.Columns{"user_id": []int64{2}},
		Features: atoll.Columns{"orders": []int64{3}},
	})
	items := write(t, client, ctx, atoll.WriteRequest{
		View: "sales",
		Keys: atoll.Columns{"code": []string{"a", "b"}},
		Features: atoll.Columns{
			"units": atoll.Nullable{Values: []int64{5, 0}, Null: []bool{false, true}},
			"taste": [][]float32{{1, 2}, {3, 4}},
		},
		Token: user.Token,
	})
	result, err := client.Lookup(ctx, atoll.LookupRequest{
		Features: []string{"profile:orders", "sales:units", "sales:price", "sales:taste"},
		Shared:   atoll.Row{"user_id": 2},
		Rows:     atoll.Columns{"code": []string{"a", "b", "none"}},
		Token:    items.Token,
	})
	if err != nil {
		t.Fatal(err)
	}
	matrix, width, err := result.Matrix()
	if err != nil {
		t.Fatal(err)
	}
	missing := float32(math.NaN())
	expected := []float32{
		3, 5, 9.5, 1, 2,
		3, missing, 9.5, 3, 4,
		3, missing, 9.5, missing, missing,
	}
	// NaN differs from itself, but its text does not.
	if width != 5 || fmt.Sprint(matrix) != fmt.Sprint(expected) {
		t.Errorf("the matrix is %v with width %d, expected %v", matrix, width, expected)
	}
	statuses, err := result.Statuses("sales:units")
	if err != nil {
		t.Fatal(err)
	}
	if !reflect.DeepEqual(statuses, []atoll.Status{atoll.Present, atoll.NullValue, atoll.NotFound}) {
		t.Errorf("the statuses are %v", statuses)
	}
}

func TestErrorsNameTheReason(t *testing.T) {
	client, ctx := newClient(t)
	_, err := client.Lookup(ctx, atoll.LookupRequest{Service: "rankin_v1", Shared: atoll.Row{"user_id": 1}})
	var failure *atoll.Error
	if !errors.As(err, &failure) || failure.Reason != "UNKNOWN_SERVICE" || status.Code(err) != codes.NotFound {
		t.Errorf("the error is %v", err)
	}
	_, err = client.Write(ctx, atoll.WriteRequest{
		View:     "profile",
		Keys:     atoll.Columns{"user_id": []int64{1}},
		Features: atoll.Columns{"orders": []string{"many"}},
	})
	if !errors.As(err, &failure) || failure.Reason != "WRONG_TYPE" || failure.Field != "orders" {
		t.Errorf("the error is %v", err)
	}
	if _, err = client.Lookup(ctx, atoll.LookupRequest{Rows: atoll.Columns{"user_id": []float64{1}}}); err == nil {
		t.Error("a join key of floats was accepted")
	}
}

// writeAndRead writes features of the users with these ids, and reads the view back.
func writeAndRead(t *testing.T, client *atoll.Client, view string, ids []int, features atoll.Columns) *atoll.LookupResult {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	keys := atoll.Columns{"user_id": ids}
	written := write(t, client, ctx, atoll.WriteRequest{View: view, Keys: keys, Features: features})
	result, err := client.Lookup(ctx, atoll.LookupRequest{Features: []string{view + ":*"}, Rows: keys, Token: written.Token})
	if err != nil {
		t.Fatal(err)
	}
	return result
}

func TestVectorsOfAllTypesCanBeNull(t *testing.T) {
	client, _ := newClient(t)
	result := writeAndRead(t, client, "profile", []int{10, 11}, atoll.Columns{
		"embedding":    atoll.Nullable{Values: [][]float32{{9}, {1, 2, 3, 4}}, Null: []bool{true, false}},
		"profile:half": [][]float32{nil, {-0.5, 65504}},
		"small":        atoll.Nullable{Values: [][]int8{nil, {-128, 127}}, Null: []bool{true, false}},
	})
	expectValues(t, result, "profile:embedding", []float32{0, 0, 0, 0}, []float32{1, 2, 3, 4})
	expectValues(t, result, "profile:half", []float32{0, 0}, []float32{-0.5, 65504})
	expectValues(t, result, "profile:small", []int8{0, 0}, []int8{-128, 127})
	for _, feature := range []string{"profile:embedding", "profile:half", "profile:small"} {
		statuses, err := result.Statuses(feature)
		if err != nil || !reflect.DeepEqual(statuses, []atoll.Status{atoll.NullValue, atoll.Present}) {
			t.Errorf("the statuses of %s are %v, %v", feature, statuses, err)
		}
	}
}

func TestFloat16IsTheNearestOne(t *testing.T) {
	client, _ := newClient(t)
	infinity := float32(math.Inf(1))
	result := writeAndRead(t, client, "profile", []int{20, 21, 22, 23}, atoll.Columns{
		"half": [][]float32{{2049, 2051}, {0.1, 2047.9}, {0x1.8p-24, 0x1.ffffp-15}, {65519, -infinity}},
	})
	expectValues(t, result, "profile:half",
		[]float32{2048, 2052}, []float32{0.0999755859375, 2048}, []float32{0x1p-23, 0x1p-14}, []float32{65504, -infinity})
}

func TestValuesOfAnotherShapeOrTypeAreRefused(t *testing.T) {
	addView(t, "visits", `{ name: times, type: "list<timestamp>" }`)
	client, ctx := newClient(t)
	for _, test := range []struct {
		view, feature string
		values        any
		message       string
	}{
		{"profile", "embedding", [][]float32{{1, 2, 3}, {4, 5, 6, 7, 8}}, "3 elements in row 0; give 4"},
		{"profile", "small", [][]int8{{1, 2}, {}}, "0 elements in row 1; give 2"},
		{"profile", "half", atoll.Nullable{Values: [][]float32{nil, nil}, Null: []bool{true, false}}, "in row 1"},
		{"profile", "half", atoll.Nullable{Values: [][]float32{nil, nil}, Null: []bool{true}}, "1 entries in Null"},
		{"profile", "half", [][]float32{{1, 2}, {3, -65520}}, "row 1, which is outside the range of float16"},
		{"profile", "small", [][]float32{{1, 2}, {3, 4}}, "is a vector of int8"},
		{"profile", "counts", [][]int8{{1}, {2}}, "no vector of int8"},
		{"profile", "ratio", [][]float32{{}, {1, 2}}, "list<float32> is given"},
		{"profile", "country", [][]string{{"a", "b"}, {}}, "list<string> is given"},
		{"profile", "counts", [][]time.Time{{time.Now()}, {}}, "list<timestamp> is given"},
		{"visits", "times", [][]int64{{1795168800}, {}}, "list<int64> is given"},
	} {
		_, err := client.Write(ctx, atoll.WriteRequest{
			View:     test.view,
			Keys:     atoll.Columns{"user_id": []int{30, 31}},
			Features: atoll.Columns{test.feature: test.values},
		})
		if err == nil || !strings.Contains(err.Error(), test.message) {
			t.Errorf("the error for %v in %s is %v, expected %q", test.values, test.feature, err, test.message)
		}
	}
}

func TestRunningClientFollowsNewVectors(t *testing.T) {
	scores := `{ name: scores, type: "list<float32>" }`
	addView(t, "model", scores)
	client, _ := newClient(t)
	result := writeAndRead(t, client, "model", []int{1, 2}, atoll.Columns{"scores": [][]float32{{1, 2, 3}, nil}})
	expectValues(t, result, "model:scores", []float32{1, 2, 3}, []float32{})

	addView(t, "model", scores+`, { name: half, type: "vector<float16, 1>" }`)
	result = writeAndRead(t, client, "model", []int{1}, atoll.Columns{"half": [][]float32{{1.5}}})
	expectValues(t, result, "model:half", []float32{1.5})

	addView(t, "model", scores+`, { name: small, type: "vector<int8, 1>" }`)
	result = writeAndRead(t, client, "model", []int{1}, atoll.Columns{"small": [][]int8{{7}}})
	expectValues(t, result, "model:small", []int8{7})
}

func TestAnonymousVisitorWithRequestFeaturesFromAStartingServer(t *testing.T) {
	port := findPort()
	own := fmt.Sprintf("127.0.0.1:%d", port)
	client, err := atoll.NewClient(own, "visits")
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	request := atoll.LookupRequest{
		Service: "model",
		Shared:  atoll.Row{"id": nil, "at": time.Unix(64, 0)},
		Rows: atoll.Columns{
			"device": []string{"phone", "fridge"},
			"score":  atoll.Nullable{Values: []float64{0.5, 1}, Null: []bool{false, true}},
		},
	}
	early := make(chan error)
	go func() {
		_, err := client.Lookup(ctx, request)
		early <- err
	}()
	server := exec.Command(binary, "serve", "--single", "--port", fmt.Sprint(port), "--data-dir", t.TempDir())
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	defer server.Wait()
	defer server.Process.Signal(os.Interrupt)
	var refusal *atoll.Error
	if err := <-early; !errors.As(err, &refusal) || refusal.Reason != "UNKNOWN_PROJECT" {
		t.Fatalf("the call did not wait for the server: %v", err)
	}

	path := filepath.Join(t.TempDir(), "visits.yaml")
	text := `project: visits
entities: [{ name: user, keys: [{ name: id, type: int64 }] }]
views: [{ name: user, entity: user, features: [{ name: n, type: int64, default: 7 }] }]
services:
  - name: model
    features: ["user:n"]
    request:
      - { name: at, type: timestamp }
      - { name: device, type: string, categories: [desktop, phone] }
      - { name: score, type: float32 }`
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if output, err := exec.Command(binary, "--gateway", own, "apply", "--yes", path).CombinedOutput(); err != nil {
		t.Fatal(string(output))
	}
	result, err := client.Lookup(ctx, request)
	if err != nil {
		t.Fatal(err)
	}
	if matrix, _, err := result.Matrix(); fmt.Sprint(matrix) != "[7 64 1 0.5 7 64 NaN NaN]" {
		t.Fatal(matrix, err)
	}
}

func TestEventsThatAreRepeatedWithTheirRequestIDCountOnce(t *testing.T) {
	define(t, `views:
  - name: payments
    entity: user
    events: { fields: [{ name: cents, type: int64 }] }
    features: [{ name: spend, aggregate: sum, of: cents, window: 1h }]`)
	client, ctx := newClient(t)
	keys := atoll.Columns{"user_id": []int64{1}}
	request := atoll.WriteRequest{
		View:       "payments",
		Keys:       keys,
		Features:   atoll.Columns{"cents": []int64{1<<24 + 1}},
		EventTimes: []time.Time{time.Now()},
	}
	expired, cancel := context.WithTimeout(ctx, 0)
	defer cancel()
	var failure *atoll.Error
	if _, err := client.Write(expired, request); !errors.As(err, &failure) {
		t.Fatal(err)
	}
	request.RequestID = failure.RequestID
	request.RequestID = write(t, client, ctx, request).RequestID
	write(t, client, ctx, request)
	if !slices.Equal(request.RequestID, failure.RequestID) {
		t.Error("the error and the result name different requests")
	}

	result, err := client.Lookup(ctx, atoll.LookupRequest{Features: []string{"payments:spend"}, Rows: keys})
	if err != nil {
		t.Fatal(err)
	}
	// This amount does not fit into a float32.
	if matrix, _, err := result.Matrix64(); !slices.Equal(matrix, []float64{1<<24 + 1}) {
		t.Fatal(matrix, err)
	}
}

func TestEventWithAKnownIDIsADuplicateAndNoError(t *testing.T) {
	define(t, `streams:
  - name: transfers
    event_id: transfer_id
    fields: [{ name: transfer_id, type: string }, { name: user_id, type: int64 }]
views:
  - { name: transferred, entity: user, stream: transfers, features: [{ name: count, aggregate: count, window: 1h }] }`)
	client, ctx := newClient(t)
	request := atoll.WriteRequest{
		View:       "transfers",
		Features:   atoll.Columns{"transfer_id": []string{"a"}, "user_id": []int64{1}},
		EventTimes: []time.Time{time.Now()},
	}
	for duplicates := range 2 {
		if written := write(t, client, ctx, request); written.Accepted != 1 || written.Duplicates != duplicates {
			t.Errorf("write %d has the result %+v", duplicates+1, written)
		}
	}
}

func TestErasedKeyCannotBeWrittenAgain(t *testing.T) {
	client, ctx := newClient(t)
	receipt, err := client.Erase(ctx, "user", atoll.Columns{"user_id": []int{9001, 9002, 9001}})
	if err != nil {
		t.Fatal(err)
	}
	region := receipt.Regions[0]
	if receipt.Keys != 2 || !receipt.Archived || !region.ErasedFromDisksBy.After(region.UnreadableSince) {
		t.Errorf("the receipt is %+v", receipt)
	}
	written := write(t, client, ctx, atoll.WriteRequest{
		View:     "profile",
		Keys:     atoll.Columns{"user_id": []int{9001, 9002, 9003}},
		Features: atoll.Columns{"orders": []int64{1, 2, 3}},
	})
	if written.Erased != 2 {
		t.Errorf("the write has the result %+v, and two of its keys are erased", written)
	}
}
