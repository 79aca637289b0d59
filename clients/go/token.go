package atoll

import (
	"context"
	"errors"
	"os"
	"strings"
	"sync"
	"time"
)

// reuseFor is how long a token is used before its source is asked again.
const reuseFor = time.Second

// WithToken sets the token, which secure clusters require.
func WithToken(token string) Option {
	if token == "" {
		return func(o *options) { o.tokens = nil }
	}
	return WithTokenFunc(func(context.Context) (string, error) { return token, nil })
}

// WithTokenFile takes the token from a file that another program renews, such as the projected token of a
// Kubernetes service account.
func WithTokenFile(path string) Option {
	return WithTokenFunc(func(context.Context) (string, error) {
		text, err := os.ReadFile(path)
		return strings.TrimSpace(string(text)), err
	})
}

// WithTokenFunc takes the token from fetch. It is called about once a second during calls, so it should cache its
// token, as an oauth2.TokenSource does. If it fails, the previous token stays in use: it may still be valid.
func WithTokenFunc(fetch func(context.Context) (string, error)) Option {
	return func(o *options) { o.tokens = &tokenSource{fetch: fetch} }
}

type tokenSource struct {
	fetch   func(context.Context) (string, error)
	mutex   sync.Mutex
	last    string
	askedAt time.Time
}

// get holds no lock while it fetches, so that other calls continue with the previous token.
func (s *tokenSource) get(ctx context.Context) (string, error) {
	s.mutex.Lock()
	last, isFresh := s.last, time.Since(s.askedAt) < reuseFor
	if !isFresh {
		s.askedAt = time.Now()
	}
	s.mutex.Unlock()
	if isFresh && last != "" {
		return last, nil
	}
	token, err := s.fetch(ctx)
	if err == nil && token == "" {
		err = errors.New("it is empty")
	}
	if err != nil && last != "" {
		return last, nil
	}
	if err != nil {
		return "", err
	}
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.last = token
	return token, nil
}
