package atoll_test

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"atoll"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

func TestClientFollowsATokenFile(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	// It refuses each call, with the token as the reason.
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		headers := metadata.ValueFromIncomingContext(stream.Context(), "authorization")
		return status.Errorf(codes.Unauthenticated, "got %q", headers)
	}))
	go server.Serve(listener)
	defer server.Stop()

	file := filepath.Join(t.TempDir(), "token")
	client, err := atoll.NewClient(listener.Addr().String(), "shop", atoll.WithTokenFile(file))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	lookup := func() string {
		_, err := client.Lookup(ctx, atoll.LookupRequest{Service: "model", Shared: atoll.Row{"id": 1}})
		return err.Error()
	}
	if failure := lookup(); !strings.Contains(failure, "no such file") {
		t.Fatal(failure)
	}
	for _, token := range []string{"first", "second"} {
		if err := os.WriteFile(file, []byte(token+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		for !strings.Contains(lookup(), `["Bearer `+token+`"]`) {
			if ctx.Err() != nil {
				t.Fatalf("the token %s was never sent", token)
			}
			time.Sleep(50 * time.Millisecond)
		}
	}
}

func TestTokenLeavesTheMachineWithoutTLSOnlyIfTheAddressSaysSo(t *testing.T) {
	token := atoll.WithToken("secret")
	// A client opens no connection before its first call.
	check := func(address string, isRefused bool, options ...atoll.Option) {
		client, err := atoll.NewClient(address, "shop", options...)
		if err == nil {
			client.Close()
		}
		if isRefused != (err != nil) || (isRefused && !strings.Contains(err.Error(), "without TLS")) {
			t.Errorf("%s: %v", address, err)
		}
	}
	for _, address := range []string{"eu.test:1", "dns:///eu.test:1", "192.0.2.1:1", "localhost.test:1"} {
		check(address, true, token)
		check(address, false)
		check(address, false, token, atoll.WithTLS(nil))
	}
	for _, address := range []string{"https://eu.test:1", "http://eu.test:1", "localhost:1", "[::1]:1"} {
		check(address, false, token)
	}
}
