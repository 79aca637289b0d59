// Package atoll is the Go client of Atoll, an online feature store that runs in several regions.
//
//	client, err := atoll.NewClient("localhost:6570", "shop")
//	if err != nil {
//		return err
//	}
//	defer client.Close()
//	result, err := client.Lookup(ctx, atoll.LookupRequest{
//		Service: "item_ranking_v1",
//		Shared:  atoll.Row{"customer_id": 17850},
//		Rows:    atoll.Columns{"stock_code": []string{"85123A", "71053"}},
//	})
//	if err != nil {
//		return err
//	}
//	matrix, width, err := result.Matrix()
package atoll

import (
	"context"
	"crypto/tls"
	"fmt"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/trace"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// maxMessageBytes is the server's limit for a message.
const maxMessageBytes = 64 << 20

// startPause is the time between two calls to a gateway that is starting.
const startPause = 100 * time.Millisecond

// A gateway itself repeats what fails inside its region, so the client only bridges the loss of a gateway. A repeated
// write has the same request id, so Atoll applies it once.
const (
	maxAttempts  = 5
	firstBackoff = 50 * time.Millisecond
)

// Client reads and writes the features of one project. Several goroutines can use it.
type Client struct {
	project    string
	tokens     *tokenSource
	connection *grpc.ClientConn
	// hasConnected is set by the first answer. Until then, a gateway that is not there counts as starting.
	hasConnected atomic.Bool
	// viewTypes has the featureTypes of each view to which the client has written vectors.
	viewTypes sync.Map
	uncounted uncountedLog
}

// Option configures a Client.
type Option func(*options)

type options struct {
	tokens      *tokenSource
	credentials credentials.TransportCredentials
}

// WithTLS encrypts the connection. Put the cluster's authority.pem into config.RootCAs.
func WithTLS(config *tls.Config) Option {
	return func(o *options) { o.credentials = credentials.NewTLS(config) }
}

// NewClient returns a client for the gateway at address, HOST:PORT. It connects with the first call. If a DNS name
// stands for several gateways, they must be in one region. A call with a deadline waits that long for a gateway
// that is starting.
//
// A token goes to another machine only with TLS, which WithTLS or the prefix https:// turns on. If you trust the
// network, write http:// before the address instead.
func NewClient(address, project string, opts ...Option) (*Client, error) {
	var o options
	for _, apply := range opts {
		apply(&o)
	}
	target, wantsTLS := strings.CutPrefix(address, "https://")
	target, wantsPlaintext := strings.CutPrefix(target, "http://")
	switch {
	case o.credentials != nil:
	case wantsTLS:
		o.credentials = credentials.NewTLS(nil)
	case o.tokens != nil && !wantsPlaintext && !isLocal(target):
		return nil, fmt.Errorf(
			"atoll: address %q would get the access token without TLS; pass WithTLS, or write http:// before the "+
				"address if you trust the network", address)
	default:
		o.credentials = insecure.NewCredentials()
	}
	connection, err := grpc.NewClient(
		target,
		grpc.WithTransportCredentials(o.credentials),
		grpc.WithDefaultCallOptions(
			grpc.MaxCallRecvMsgSize(maxMessageBytes), grpc.MaxCallSendMsgSize(maxMessageBytes),
		),
	)
	if err != nil {
		return nil, fmt.Errorf("atoll: address %q: %w", address, err)
	}
	return &Client{project: project, tokens: o.tokens, connection: connection}, nil
}

// isLocal reports whether the HOST:PORT is on this machine, whatever DNS says.
func isLocal(target string) bool {
	host, _, err := net.SplitHostPort(target)
	return err == nil && (strings.EqualFold(host, "localhost") || net.ParseIP(host).IsLoopback())
}

// Close closes the connection.
func (c *Client) Close() error {
	return c.connection.Close()
}

func (c *Client) call(ctx context.Context, method string, request, response proto.Message) error {
	if c.tokens != nil {
		token, err := c.tokens.get(ctx)
		if err != nil {
			return fmt.Errorf("atoll: get a token: %w", err)
		}
		ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+token)
	}
	if span := trace.SpanContextFromContext(ctx); span.IsValid() {
		header := fmt.Sprintf("00-%s-%s-%s", span.TraceID(), span.SpanID(), span.TraceFlags())
		ctx = metadata.AppendToOutgoingContext(ctx, "traceparent", header)
	}
	_, hasDeadline := ctx.Deadline()
	failures := 0
	for {
		err := c.connection.Invoke(ctx, "/atoll.v1."+method, request, response)
		if err == nil {
			c.hasConnected.Store(true)
			return nil
		}
		failure := newError(err)
		if !failure.isWorthRetrying() {
			return failure
		}
		isStarting := failure.Reason == "NOT_READY" || (failure.Reason == "" && !c.hasConnected.Load())
		waitsForStart := isStarting && hasDeadline
		pause := startPause
		if !waitsForStart {
			failures++
			if failures == maxAttempts {
				return failure
			}
			pause = backOff(failures)
		}
		select {
		case <-ctx.Done():
			return failure
		case <-time.After(pause):
		}
		if waitsForStart {
			c.connection.ResetConnectBackoff()
		}
	}
}

// backOff returns a pause that doubles with each failure. Its jitter keeps the retries of many clients apart.
func backOff(failures int) time.Duration {
	return time.Duration(float64(firstBackoff<<(failures-1)) * (0.8 + 0.4*rand.Float64()))
}

// Error is the error of a call.
type Error struct {
	// Reason is the stable name of the error, such as "UNKNOWN_SERVICE". It is empty if no gateway answered.
	Reason string
	// Field is the key or feature at fault, if there is one.
	Field string
	// RetryAfter says when a retry makes sense. It is zero if the gateway named no delay.
	RetryAfter time.Duration
	// RequestID is set if a write failed. Repeat the write with it, so that no event counts twice; see WriteRequest.
	RequestID []byte
	// Result is set if a gateway answered a write, but did not store every row. It says which rows were written.
	Result *WriteResult

	status *status.Status
}

func newError(err error) *Error {
	e := &Error{status: status.Convert(err)}
	for _, detail := range e.status.Details() {
		switch detail := detail.(type) {
		case *errdetails.ErrorInfo:
			e.Reason = detail.Reason
		case *errdetails.BadRequest:
			if len(detail.FieldViolations) > 0 {
				e.Field = detail.FieldViolations[0].Field
			}
		case *errdetails.RetryInfo:
			e.RetryAfter = detail.RetryDelay.AsDuration()
		}
	}
	return e
}

// isWorthRetrying reports whether the client repeats the call by itself. gRPC's retry policies see only the code, so
// they would also repeat a lookup for which the gateway has already tried every replica.
func (e *Error) isWorthRetrying() bool {
	return e.Code() == codes.Unavailable && e.Reason != "VALUE_UNAVAILABLE"
}

// Error returns what happened and what to do.
func (e *Error) Error() string {
	if e.RequestID != nil && (e.Code() == codes.DeadlineExceeded || e.Code() == codes.Unavailable) {
		return "atoll: " + e.status.Message() + "; the write may have been applied, so repeat it with the RequestID of this error"
	}
	return "atoll: " + e.status.Message()
}

// Code returns the gRPC status code.
func (e *Error) Code() codes.Code {
	return e.status.Code()
}

// GRPCStatus lets status.FromError and status.Code read the error.
func (e *Error) GRPCStatus() *status.Status {
	return e.status
}
