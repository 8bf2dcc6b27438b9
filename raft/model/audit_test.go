package model_test

import (
	"encoding/json"
	"math/rand"
	"reflect"
	"testing"
	"testing/quick"
	"time"

	"appliance/raft/model"
)

func TestAuditRecordsInJSON(t *testing.T) {
	random := rand.New(rand.NewSource(1))
	check := func(r model.AuditRecord) {
		t.Helper()
		want, refused := json.Marshal(&r)
		if got, err := r.AppendJSON([]byte("x")); (err != nil) != (refused != nil) || err == nil && string(got) != "x"+string(want) {
			t.Fatalf("%s %v, want %s %v", got, err, want, refused)
		}
	}
	check(model.AuditRecord{})
	check(model.AuditRecord{At: time.Date(10000, 1, 1, 0, 0, 0, 0, time.UTC)})
	for range 2000 {
		r := model.AuditRecord{At: time.Unix(random.Int63n(1<<34), random.Int63n(2)*random.Int63n(1e9)).In(time.FixedZone("", 60*random.Intn(900)))}
		fields := reflect.ValueOf(&r).Elem()
		for _, f := range fields.Fields() {
			if f.Type() != reflect.TypeFor[time.Time]() && random.Intn(4) > 0 {
				v, ok := quick.Value(f.Type(), random)
				if !ok {
					t.Fatalf("no values of %v", f.Type())
				}
				f.Set(v)
			}
		}
		r.What = []string{"KVTxn", `"<&>\`, "a\n\x7f", "é\u2028\xff"}[random.Intn(4)]
		check(r)
	}
}
