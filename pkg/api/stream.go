package api

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
)

// readStream yields the values of an NDJSON stream. An error ends the sequence.
func readStream[T any](r io.Reader) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		var zero T
		dec := json.NewDecoder(r)
		for {
			var raw json.RawMessage
			if err := dec.Decode(&raw); err != nil {
				if !errors.Is(err, io.EOF) {
					yield(zero, fmt.Errorf("read stream: %w", err))
				}
				return
			}
			v, err := decodeLine[T](raw)
			if !yield(v, err) || err != nil {
				return
			}
		}
	}
}

func decodeLine[T any](raw []byte) (T, error) {
	var v T
	var f streamFailure
	if err := json.Unmarshal(raw, &f); err == nil && f.Error != nil {
		return v, f.Error.Err()
	}
	if err := json.Unmarshal(raw, &v); err != nil {
		return v, fmt.Errorf("decode line of stream: %w", err)
	}
	return v, nil
}

// streamFailure is the last line of a stream that failed.
type streamFailure struct {
	Error *ErrorResponse `json:"error"`
}
