package server

import (
	"reflect"
	"testing"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestEveryFieldIsClassified(t *testing.T) {
	seen := map[reflect.Type]bool{}
	var visit func(reflect.Type)
	visit = func(typ reflect.Type) {
		if seen[typ] {
			return
		}
		seen[typ] = true
		switch typ.Kind() {
		case reflect.Pointer, reflect.Slice, reflect.Map:
			visit(typ.Elem())
		case reflect.Interface, reflect.Array:
			t.Errorf("adminValue does not look into %s", typ)
		case reflect.Struct:
			for _, f := range wireFields(typ) {
				if allowList[typ][f.Name] == nil {
					t.Errorf("%s.%s is not in allowList (fields.go): decide whether users other than admins may set it", typ, f.Name)
				}
				visit(f.Type)
			}
		}
	}
	visit(reflect.TypeFor[holdfast.Deployment]())
	visit(reflect.TypeFor[api.ExecSpec]())
}

func TestAnUnclassifiedFieldIsForAdmins(t *testing.T) {
	type Future struct{ Flag bool }
	if got := adminSetting([]*Future{nil, {}, {Flag: true}}); got != "Future.Flag" {
		t.Errorf("got %q", got)
	}
}
