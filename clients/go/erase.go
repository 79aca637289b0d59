package atoll

import (
	"context"
	"errors"
	"fmt"
	"time"

	"atoll/internal/wire"
)

// defaultEraseTimeout is long enough for the largest batch.
const defaultEraseTimeout = time.Minute

// ErrNotConfirmed means that a region has not confirmed an erasure in time. Call Erase again.
var ErrNotConfirmed = errors.New("atoll: the erasure is not confirmed")

// ErasureReceipt says when erased data is gone. It contains no keys, so you can keep it.
type ErasureReceipt struct {
	RequestID []byte
	// Keys is the number of different keys, and Views that of the views in which they were erased.
	Keys, Views int
	// Archived reports whether the history has a copy of the erasure. Only then does it survive the restore of an
	// older backup.
	Archived bool
	Regions  []ErasedRegion
	// EntitiesNotErased are other entities with the same join keys, whose rows stay.
	EntitiesNotErased []string
	// ViewsAwaitingBuild are views of streams that serve erased values until their next build, within store.erase_within.
	ViewsAwaitingBuild []string
}

// ErasedRegion is what one region promises. A time is zero if the region has not confirmed, or has no such place.
type ErasedRegion struct {
	Region              string
	UnreadableSince     time.Time
	ErasedFromDisksBy   time.Time
	ErasedFromTopicsBy  time.Time
	ErasedFromHistoryBy time.Time
}

// Erase erases up to 100,000 keys of an entity for good, in all views and regions. It needs the role admin.
//
// keys has a slice for each join key. If one key is invalid, nothing is erased. If a region has not confirmed by the
// deadline of ctx, or within a minute if ctx has none, Erase returns the receipt together with ErrNotConfirmed.
func (c *Client) Erase(ctx context.Context, entity string, keys Columns) (*ErasureReceipt, error) {
	id, err := newRequestID()
	if err != nil {
		return nil, err
	}
	request := &wire.EraseRequest{Project: c.project, Entity: entity, RequestId: id}
	for name, values := range keys {
		column, err := encodeKeys(name, values)
		if err != nil {
			return nil, err
		}
		request.Keys = append(request.Keys, column)
	}
	if _, hasDeadline := ctx.Deadline(); !hasDeadline {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, defaultEraseTimeout)
		defer cancel()
	}
	response := &wire.EraseResponse{}
	if err := c.call(ctx, "FeatureService/Erase", request, response); err != nil {
		return nil, err
	}
	receipt := &ErasureReceipt{
		RequestID:          id,
		Keys:               int(response.Keys),
		Views:              int(response.Views),
		Archived:           response.IsArchived,
		Regions:            convert(response.Regions, newErasedRegion),
		EntitiesNotErased:  response.EntitiesNotErased,
		ViewsAwaitingBuild: response.ViewsAwaitingBuild,
	}
	for _, region := range receipt.Regions {
		if region.UnreadableSince.IsZero() {
			return receipt, fmt.Errorf("%w by region %s", ErrNotConfirmed, region.Region)
		}
	}
	return receipt, nil
}

func newErasedRegion(region *wire.ErasedRegion) ErasedRegion {
	toTime := func(micros *int64) time.Time {
		if micros == nil {
			return time.Time{}
		}
		return time.UnixMicro(*micros).UTC()
	}
	return ErasedRegion{
		Region:              region.Region,
		UnreadableSince:     toTime(region.UnreadableAtUs),
		ErasedFromDisksBy:   toTime(region.ErasedFromDisksAtUs),
		ErasedFromTopicsBy:  toTime(region.ErasedFromTopicsAtUs),
		ErasedFromHistoryBy: toTime(region.ErasedFromHistoryAtUs),
	}
}
