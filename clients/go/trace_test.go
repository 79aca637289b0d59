package atoll_test

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"atoll"

	sdktrace "go.opentelemetry.io/otel/sdk/trace"
)

func TestGatewayLogsTheSpanOfTheContext(t *testing.T) {
	client, ctx := newClient(t)
	ctx, span := sdktrace.NewTracerProvider().Tracer("test").Start(ctx, "rank")
	defer span.End()
	header := fmt.Sprintf("00-%s-%s-", span.SpanContext().TraceID(), span.SpanContext().SpanID())
	request := atoll.LookupRequest{Features: []string{"profile:orders"}, Shared: atoll.Row{"user_id": 1}}
	// The gateway logs only a few lookups in each second. The deadline of ctx ends the loop.
	for ; ; time.Sleep(50 * time.Millisecond) {
		if _, err := client.Lookup(ctx, request); err != nil {
			t.Fatalf("the log does not contain %s yet: %v", header, err)
		}
		log, err := os.ReadFile(serverLog)
		if err != nil {
			t.Fatal(err)
		}
		if strings.Contains(string(log), header) {
			return
		}
	}
}
