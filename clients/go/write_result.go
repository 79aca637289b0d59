package atoll

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"atoll/internal/wire"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// warningInterval keeps a program that writes all the time from flooding its log.
const warningInterval = time.Minute

// WriteResult says what happened to the rows of a write.
type WriteResult struct {
	// Accepted is the number of durable rows, including superseded, expired and erased ones, and duplicates.
	Accepted int
	// Superseded counts accepted rows that changed nothing, because a newer event was stored already.
	Superseded int
	// Expired counts accepted rows that are older than the ttl of the view, so that lookups ignore them.
	Expired int
	// Erased counts accepted rows that Atoll dropped, because an erasure blocks their keys.
	Erased int
	// Duplicates counts accepted events that Atoll dropped, because their stream already had the same event_id.
	Duplicates int
	// Rejected lists the rows that were not written.
	Rejected []RejectedRow
	// Unknown lists the rows without a result by the deadline. They may have been written. Repeat the whole request
	// with RequestID, because events without an event_id count again under a new one.
	Unknown []int
	// Uncounted is the number of accepted events that no view can count. The client also warns of them with slog.
	Uncounted int
	// FirstUncounted is the first of those events, and says why no view counts it. It is nil if there is none.
	FirstUncounted *RejectedRow
	// RequestID identifies the write; see WriteRequest.
	RequestID []byte
	// Token can be given to a later call that must see this write.
	Token []byte
}

// RejectedRow is a row that was not written or not counted, and why.
type RejectedRow struct {
	// Row is the index of the row in the request.
	Row int
	// Reason is the stable name of the error, such as "EVENT_TIME_IN_FUTURE".
	Reason string
	// Field is the key or feature at fault.
	Field string
	// Message says what is wrong.
	Message string
}

func newWriteResult(id []byte, response *wire.WriteResponse) *WriteResult {
	result := &WriteResult{
		RequestID:  id,
		Accepted:   int(response.Accepted),
		Superseded: int(response.Superseded),
		Expired:    int(response.Expired),
		Erased:     int(response.Erased),
		Duplicates: int(response.Duplicates),
		Rejected:   convert(response.Rejected, newRejectedRow),
		Unknown:    convert(response.Unknown, func(row uint32) int { return int(row) }),
		Uncounted:  int(response.Uncounted),
		Token:      response.Token,
	}
	if response.FirstUncounted != nil {
		first := newRejectedRow(response.FirstUncounted)
		result.FirstUncounted = &first
	}
	return result
}

func newRejectedRow(row *wire.RejectedRow) RejectedRow {
	return RejectedRow{Row: int(row.Row), Reason: row.Reason, Field: row.Field, Message: row.Message}
}

// newIncompleteError describes a write with rejected or unknown rows. Unknown rows decide the reason and the remedy,
// because only the same request can be repeated without counting them twice.
func newIncompleteError(view string, result *WriteResult) *Error {
	failure := &Error{RequestID: result.RequestID, Result: result}
	rows := result.Accepted + len(result.Rejected) + len(result.Unknown)
	message := fmt.Sprintf("the write to %s applied %d of %d rows", view, result.Accepted, rows)
	if len(result.Rejected) > 0 {
		first := result.Rejected[0]
		message += fmt.Sprintf(
			". Atoll rejected %d, starting with row %d (%s: %s)", len(result.Rejected), first.Row, first.Reason, first.Message,
		)
	}
	if len(result.Unknown) > 0 {
		message += fmt.Sprintf(
			". The outcome is unknown for %d, starting with row %d", len(result.Unknown), result.Unknown[0],
		)
		failure.Reason = "DEADLINE"
		failure.status = status.New(codes.DeadlineExceeded, message)
		return failure
	}
	failure.Reason, failure.Field = result.Rejected[0].Reason, result.Rejected[0].Field
	failure.status = status.New(
		codes.Aborted, message+". Remove the cause and write only the rejected rows again, or set SkipRejected to drop them",
	)
	return failure
}

// uncountedLog warns of events that no view can count, at most once in each warningInterval for each stream.
type uncountedLog struct {
	mutex    sync.Mutex
	warnedAt map[string]time.Time
}

func (l *uncountedLog) warn(ctx context.Context, stream string, result *WriteResult) {
	first := result.FirstUncounted
	if first == nil || !l.takeTurn(stream) {
		return
	}
	slog.WarnContext(ctx, "atoll: a write contains events that no view can count",
		"stream", stream, "uncounted", result.Uncounted, "first_row", first.Row, "cause", first.Message)
}

// takeTurn reports whether a warning about the stream is due, and starts the next interval if so.
func (l *uncountedLog) takeTurn(stream string) bool {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if last, ok := l.warnedAt[stream]; ok && time.Since(last) < warningInterval {
		return false
	}
	if l.warnedAt == nil {
		l.warnedAt = map[string]time.Time{}
	}
	l.warnedAt[stream] = time.Now()
	return true
}
