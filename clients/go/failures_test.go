package atoll_test

import (
	"bytes"
	"errors"
	"log"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"atoll"
	"atoll/internal/wire"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
)

// expectFailure checks the reason of an error, and that its message contains all parts.
func expectFailure(t *testing.T, err error, reason string, parts ...string) *atoll.Error {
	t.Helper()
	var failure *atoll.Error
	if !errors.As(err, &failure) || failure.Reason != reason {
		t.Fatalf("the error is %v, expected the reason %s", err, reason)
	}
	for _, part := range parts {
		if !strings.Contains(err.Error(), part) {
			t.Errorf("the error is %q, which lacks %q", err, part)
		}
	}
	return failure
}

// connectToFake returns a client whose gateway gives the same answer to every call, and the number of those calls.
func connectToFake(t *testing.T, response proto.Message, refusal error) (*atoll.Client, *atomic.Int32) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	calls := new(atomic.Int32)
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		calls.Add(1)
		if err := stream.RecvMsg(&emptypb.Empty{}); err != nil {
			return err
		}
		if refusal != nil {
			return refusal
		}
		return stream.SendMsg(response)
	}))
	go server.Serve(listener)
	t.Cleanup(server.Stop)
	client, err := atoll.NewClient(listener.Addr().String(), "lab")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return client, calls
}

func TestRejectedRowFailsTheWriteUnlessItIsSkipped(t *testing.T) {
	client, ctx := newClient(t)
	keys := atoll.Columns{"user_id": []int64{3, 4}}
	request := atoll.WriteRequest{
		View:       "profile",
		Keys:       keys,
		Features:   atoll.Columns{"orders": []int64{5, 6}, "embedding": [][]float32{{1, 2, 3, 4}, nil}},
		EventTimes: []time.Time{time.Now(), time.Now().AddDate(1, 0, 0)},
	}
	// The second write uses the types that the client remembers from the first.
	for range 2 {
		written, err := client.Write(ctx, request)
		failure := expectFailure(t, err, "EVENT_TIME_IN_FUTURE", "profile applied 1 of 2 rows", "row 1", "SkipRejected")
		if failure.Result != written || written.Accepted != 1 || !strings.Contains(err.Error(), written.Rejected[0].Message) {
			t.Fatalf("the error %v has the result %+v, and Write returned %+v", err, failure.Result, written)
		}
		lookup := atoll.LookupRequest{Features: []string{"profile:orders"}, Rows: keys, Token: written.Token}
		result, err := client.Lookup(ctx, lookup)
		if err != nil {
			t.Fatal(err)
		}
		expectValues[int64](t, result, "profile:orders", 5, 0)
	}

	request.SkipRejected = true
	written := write(t, client, ctx, request)
	if written.Accepted != 1 || len(written.Rejected) != 1 || written.Rejected[0].Row != 1 {
		t.Errorf("the result is %+v", written)
	}
}

func TestUnknownRowsFailEvenAWriteThatSkipsRejectedRows(t *testing.T) {
	client, _ := connectToFake(t, &wire.WriteResponse{
		Accepted: 1,
		Rejected: []*wire.RejectedRow{{Row: 1, Reason: "TOO_LARGE", Message: "the text is too long"}},
		Unknown:  []uint32{2, 3},
	}, nil)
	for _, skips := range []bool{false, true} {
		written, err := client.Write(t.Context(), atoll.WriteRequest{View: "clicks", SkipRejected: skips})
		failure := expectFailure(t, err, "DEADLINE",
			"applied 1 of 4 rows", "row 1 (TOO_LARGE: the text is too long)", "unknown for 2, starting with row 2", "RequestID")
		if !slices.Equal(failure.Result.Unknown, []int{2, 3}) || !bytes.Equal(failure.RequestID, written.RequestID) {
			t.Errorf("the error is %+v, and the result is %+v", *failure, written)
		}
	}
}

func TestUncountedEventsAreInEachResultButLoggedOnceForEachStream(t *testing.T) {
	var output bytes.Buffer
	defer log.SetOutput(log.Writer())
	log.SetOutput(&output)
	client, _ := connectToFake(t, &wire.WriteResponse{
		Accepted:       3,
		Uncounted:      2,
		FirstUncounted: &wire.RejectedRow{Row: 1, Message: "too old"},
	}, nil)
	for _, stream := range []string{"clicks", "clicks", "orders"} {
		written := write(t, client, t.Context(), atoll.WriteRequest{View: stream})
		if written.Uncounted != 2 || *written.FirstUncounted != (atoll.RejectedRow{Row: 1, Message: "too old"}) {
			t.Errorf("the result is %+v", written)
		}
	}
	for _, stream := range []string{"clicks", "orders"} {
		warning := "WARN atoll: a write contains events that no view can count stream=" + stream +
			` uncounted=2 first_row=1 cause="too old"`
		if strings.Count(output.String(), warning) != 1 {
			t.Errorf("the log is %q, expected %q once", output.String(), warning)
		}
	}
}

func TestEventWithoutAKeyIsUncounted(t *testing.T) {
	define(t, `streams: [{ name: taps, fields: [{ name: user_id, type: int64 }] }]
views: [{ name: tapping, entity: user, stream: taps, features: [{ name: taps, aggregate: count, window: 1h }] }]`)
	client, ctx := newClient(t)
	written := write(t, client, ctx, atoll.WriteRequest{
		View:       "taps",
		Features:   atoll.Columns{"user_id": atoll.Nullable{Values: []int64{1, 0}, Null: []bool{false, true}}},
		EventTimes: []time.Time{time.Now()},
	})
	if written.Accepted != 2 || written.Uncounted != 1 || written.FirstUncounted.Row != 1 {
		t.Errorf("the result is %+v", written)
	}
}

// A time.Time always has a zone, so text is the only way to pass a time without one.
func TestTextIsNotReadAsATime(t *testing.T) {
	apply(conformanceFolder + "definitions.yaml")
	client, err := atoll.NewClient(address, "conformance")
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	local := []string{"2026-06-01T12:00:00"}
	for _, request := range []atoll.WriteRequest{
		{View: "scalars", Keys: atoll.Columns{"user_id": []int{1}}, Features: atoll.Columns{"seen_at": local}},
		{View: "calendar", Keys: atoll.Columns{"date": local}, Features: atoll.Columns{"flag": []bool{true}}},
	} {
		_, err := client.Write(t.Context(), request)
		expectFailure(t, err, "WRONG_TYPE")
	}
	lookup := atoll.LookupRequest{Features: []string{"calendar:flag"}, Rows: atoll.Columns{"date": local}}
	_, err = client.Lookup(t.Context(), lookup)
	expectFailure(t, err, "WRONG_TYPE")
	_, err = client.Lookup(t.Context(), atoll.LookupRequest{Service: "search", Shared: atoll.Row{
		"user_id": 1, "query": []float32{1, 2}, "boost": 1.0, "flag": true, "country": "de", "seen_at": local[0],
	}})
	expectFailure(t, err, "WRONG_TYPE", "seen_at")
}

func TestUnavailableValueFailsTheLookupUnlessItIsServed(t *testing.T) {
	// A service keeps the type int32, into which the value of user 2 does not fit.
	addView(t, "wallet", "{ name: cents, type: int32 }")
	define(t, `services: [{ name: narrow, features: ["wallet:cents"] }]`)
	addView(t, "wallet", "{ name: cents, type: int64 }")
	client, ctx := newClient(t)
	written := write(t, client, ctx, atoll.WriteRequest{
		View:     "wallet",
		Keys:     atoll.Columns{"user_id": []int{1, 2}},
		Features: atoll.Columns{"cents": []int64{23, 1 << 40}},
	})
	request := atoll.LookupRequest{Service: "narrow", Rows: atoll.Columns{"user_id": []int{1, 2, 3}}, Token: written.Token}
	_, err := client.Lookup(ctx, request)
	expectFailure(t, err, "VALUE_UNAVAILABLE")

	request.ServeUnavailable = true
	result, err := client.Lookup(ctx, request)
	if err != nil {
		t.Fatal(err)
	}
	statuses, err := result.Statuses("wallet:cents")
	if result.Complete() || !slices.Equal(statuses, []atoll.Status{atoll.Present, atoll.Unavailable, atoll.NotFound}) {
		t.Errorf("Complete is %v for the statuses %v, %v", result.Complete(), statuses, err)
	}
	request.Rows = atoll.Columns{"user_id": []int{1, 3}}
	if result, err = client.Lookup(ctx, request); err != nil || !result.Complete() {
		t.Errorf("a row that does not exist makes the result incomplete: %v", err)
	}
}

func TestClientRetriesOnlyWhatAnotherAttemptCanRepair(t *testing.T) {
	for _, test := range []struct {
		code     codes.Code
		reason   string
		attempts int32
	}{
		{codes.Unavailable, "NO_PRIMARY", 5},
		{codes.Unavailable, "NOT_READY", 5},
		{codes.Unavailable, "VALUE_UNAVAILABLE", 1},
		{codes.Aborted, "STALE", 1},
	} {
		refusal, err := status.New(test.code, "refused").WithDetails(&errdetails.ErrorInfo{Reason: test.reason})
		if err != nil {
			t.Fatal(err)
		}
		client, calls := connectToFake(t, nil, refusal.Err())
		_, err = client.Lookup(t.Context(), atoll.LookupRequest{Service: "any"})
		expectFailure(t, err, test.reason)
		if calls.Load() != test.attempts {
			t.Errorf("%s caused %d attempts, expected %d", test.reason, calls.Load(), test.attempts)
		}
	}
}
