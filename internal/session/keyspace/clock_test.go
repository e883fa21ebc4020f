package keyspace

import (
	"bytes"
	"testing"
)

func TestSkewConvertsDates(t *testing.T) {
	first, s := New(1, Limits{}, Hooks{}), New(1, Limits{}, Hooks{})
	do(first, 5000, "SET a v PX 500")
	do(first, 5000, "HOLDFAST.SKEW -2000")
	if err := s.Load(bytes.NewReader(fingerprint(t, first))); err != nil {
		t.Fatal(err)
	}
	for _, step := range [][2]string{
		{"PTTL a", ":500"}, {"PEXPIRETIME a", ":3500"}, {"PEXPIREAT a 3100", ":1"}, {"PTTL a", ":100"}, {"XADD s * f v", "$6 3000-0"},
		{"EVAL return(redis.call('time')[1]) 0", "$1 3"},
	} {
		if got := do(s, 5000, step[0]); got != step[1] {
			t.Errorf("%s: %s, want %s", step[0], got, step[1])
		}
	}
}
