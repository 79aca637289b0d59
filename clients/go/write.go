package atoll

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"atoll/internal/wire"
)

// Ack says when a write returns.
type Ack int32

const (
	// AckRegion waits until the rows are durable in one region.
	AckRegion Ack = 0
	// AckOneOther waits until one other region has them too.
	AckOneOther Ack = 1
	// AckAll waits until all regions have them.
	AckAll Ack = 2
)

// WriteRequest has rows of one feature view: at most 10,000.
type WriteRequest struct {
	// View is "view" or "view@version".
	View string
	// Keys has all join keys of the view.
	Keys Columns
	// Features has the features to set. Others keep their values.
	Features Columns
	// EventTimes says when the values became true: one time for each row, or one for all. Default: the time of the
	// write.
	EventTimes []time.Time
	// Ack says when the write returns.
	Ack Ack
	// Token is the token of an earlier result that this write must follow.
	Token []byte
	// RequestID makes a write of events safe to repeat. After an error, set it to the RequestID of the Error, and send
	// the same request to the same region within ten minutes. Each event then counts once. Keep the id also if a repeat
	// rejects valid rows, because they may have counted the first time. Leave it empty for a new write. A stream
	// with an event_id needs none of this, and you can repeat its events in any region.
	RequestID []byte
	// SkipRejected lets the write succeed without the rows that Atoll rejects, which the result lists. Unknown rows
	// still fail the write.
	SkipRejected bool
}

// Write writes rows to a feature view. If a row is rejected or its outcome is unknown, Write returns the result
// together with an *Error, and the accepted rows stay written. Superseded, expired and erased rows are no error, and
// neither are duplicates.
//
// The first write of [][]float32 or [][]int8 to a view also reads its definition, which the client then remembers.
func (c *Client) Write(ctx context.Context, request WriteRequest) (*WriteResult, error) {
	result, err := c.writeWithTypes(ctx, request)
	if err != nil {
		return nil, err
	}
	c.uncounted.warn(ctx, request.View, result)
	if len(result.Unknown) > 0 || (len(result.Rejected) > 0 && !request.SkipRejected) {
		return result, newIncompleteError(request.View, result)
	}
	return result, nil
}

// writeWithTypes reads the types of the view first if the features can be vectors.
func (c *Client) writeWithTypes(ctx context.Context, request WriteRequest) (*WriteResult, error) {
	if !slices.ContainsFunc(slices.Collect(maps.Values(request.Features)), canBeVectors) {
		return c.write(ctx, request, nil)
	}
	if types, ok := c.viewTypes.Load(request.View); ok {
		result, err := c.write(ctx, request, types.(featureTypes))
		// The view may have changed if the client or the gateway refuses the types. Neither writes a row then.
		var failure *Error
		if err == nil || errors.As(err, &failure) && failure.Reason != "WRONG_TYPE" {
			return result, err
		}
	}
	types, err := c.readTypes(ctx, request.View)
	if err != nil {
		return nil, withRequestID(err, request.RequestID)
	}
	c.viewTypes.Store(request.View, types)
	return c.write(ctx, request, types)
}

// withRequestID tells the caller under which id to repeat a write that has failed.
func withRequestID(err error, id []byte) error {
	if failure, ok := errors.AsType[*Error](err); ok {
		failure.RequestID = id
	}
	return err
}

func (c *Client) write(ctx context.Context, request WriteRequest, types featureTypes) (*WriteResult, error) {
	rows := &wire.ViewRows{View: request.View}
	for name, values := range request.Keys {
		column, err := encodeKeys(name, values)
		if err != nil {
			return nil, err
		}
		rows.Keys = append(rows.Keys, column)
	}
	for name, values := range request.Features {
		column, err := encodeFeature(name, values, types)
		if err != nil {
			return nil, err
		}
		rows.Features = append(rows.Features, column)
	}
	if len(request.EventTimes) > 0 {
		rows.EventTimesUs = pack(convert(request.EventTimes, time.Time.UnixMicro))
	}
	id := request.RequestID
	if len(id) == 0 {
		var err error
		if id, err = newRequestID(); err != nil {
			return nil, err
		}
	}
	message := &wire.WriteRequest{
		Project:   c.project,
		RequestId: id,
		Writes:    []*wire.ViewRows{rows},
		Ack:       wire.Ack(request.Ack),
		Token:     request.Token,
	}
	response := &wire.WriteResponse{}
	if err := c.call(ctx, "FeatureService/Write", message, response); err != nil {
		return nil, withRequestID(err, id)
	}
	return newWriteResult(id, response), nil
}

// newRequestID returns a UUID of version 7, which starts with the time in milliseconds.
func newRequestID() ([]byte, error) {
	id := binary.BigEndian.AppendUint64(nil, uint64(time.Now().UnixMilli())<<16)
	id = append(id, make([]byte, 8)...)
	if _, err := rand.Read(id[6:]); err != nil {
		return nil, fmt.Errorf("atoll: request id: %w", err)
	}
	id[6] = id[6]&0x0f | 0x70
	id[8] = id[8]&0x3f | 0x80
	return id, nil
}
