package server

import (
	"errors"

	"github.com/danielgtaylor/huma/v2"

	"github.com/holdfast/holdfast/pkg/api"
)

// problem converts err to an RFC 9457 problem in huma's representation.
func problem(err error) *huma.ErrorModel {
	var model *huma.ErrorModel
	if errors.As(err, &model) {
		return model
	}
	r := api.NewErrorResponse(err)
	return &huma.ErrorModel{Type: r.Type, Title: r.Title, Status: r.Status, Detail: r.Detail}
}
