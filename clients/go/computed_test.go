package atoll_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"atoll"
)

const searchService = `project: lab
views:
  - name: taste
    entity: user
    features: [{ name: embedding, type: "vector<float32, 2>" }, { name: friend, type: int64 }]
services:
  - name: search
    request: [{ name: query, type: "vector<float32, 2>" }]
    inputs:
      - taste:friend
      - { features: "taste:embedding", as: friend, keys: { user_id: "taste:friend" } }
      - request:query
    computed: [{ name: score, expression: "dot(friend:embedding, query)", default: -1.0 }]
`

func TestServiceComputesWithTheVectorsOfTheRequest(t *testing.T) {
	path := filepath.Join(t.TempDir(), "search.yaml")
	if err := os.WriteFile(path, []byte(searchService), 0o600); err != nil {
		t.Fatal(err)
	}
	apply(path)
	client, ctx := newClient(t)
	users := []int64{1, 2}
	write(t, client, ctx, atoll.WriteRequest{
		View:     "taste",
		Keys:     atoll.Columns{"user_id": users},
		Features: atoll.Columns{"embedding": [][]float32{{1, 2}, {3, 4}}, "friend": []int64{2, 1}},
	})
	check := func(shared atoll.Row, rows atoll.Columns, expected ...float64) {
		t.Helper()
		rows["user_id"] = users
		result, err := client.Lookup(ctx, atoll.LookupRequest{Service: "search", Shared: shared, Rows: rows})
		if err != nil {
			t.Fatal(err)
		}
		if matrix, _, err := result.Matrix64(); !slices.Equal(matrix, expected) {
			t.Error(result.Columns, matrix, err)
		}
	}
	check(atoll.Row{"query": []float32{10, 0.5}}, atoll.Columns{}, 32, 11)
	check(atoll.Row{"query": nil}, atoll.Columns{}, -1, -1)
	check(nil, atoll.Columns{"query": [][]float64{nil, {1, 1}}}, -1, 3)
	check(nil, atoll.Columns{"query": atoll.Nullable{Values: [][]int8{{1, 0}, {}}, Null: []bool{false, true}}}, 3, -1)

	uneven := atoll.Columns{"user_id": users, "query": [][]float32{{1, 2}, {3}}}
	_, err := client.Lookup(ctx, atoll.LookupRequest{Service: "search", Rows: uneven})
	if err == nil || !strings.Contains(err.Error(), "in row 1") {
		t.Error(err)
	}
}
