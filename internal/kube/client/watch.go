package client

import (
	"context"
	"maps"
	"reflect"
	"sync"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/cache"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Cache holds a summary S of each object of one kind. It is safe for concurrent use.
type Cache[S any] struct {
	summarize func(*unstructured.Unstructured) (S, error)
	changed   func()

	mu    sync.Mutex
	items map[string]S // by name
	err   error
}

// ErrNotListed is the error of a Cache until its first list has succeeded or failed.
var ErrNotListed = holdfast.Errorf(holdfast.ErrUnavailable, "waiting for the Kubernetes API server")

// Watch follows the objects of r that match a label selector, until ctx is done. T is their API type. It calls changed, which
// must not block, whenever the result of Items changes.
func Watch[T, S any](ctx context.Context, c *Client, r Ref, selector string, summarize func(*T) S, changed func()) *Cache[S] {
	items := &Cache[S]{changed: changed, err: ErrNotListed, summarize: func(u *unstructured.Unstructured) (summary S, _ error) {
		unstructured.RemoveNestedField(u.Object, "metadata", "managedFields")
		typed, err := decode[T](u, nil)
		if err != nil {
			return summary, err
		}
		return summarize(typed), nil
	}}
	source := &cache.ListWatch{
		ListWithContextFunc: func(ctx context.Context, _ metav1.ListOptions) (runtime.Object, error) {
			list, err := items.list(ctx, c.resource(r), selector)
			if err != nil {
				items.fail(classify(err))
			}
			return list, err
		},
		WatchFuncWithContext: func(ctx context.Context, options metav1.ListOptions) (watch.Interface, error) {
			options.LabelSelector = selector
			return c.resource(r).Watch(ctx, options)
		},
	}
	go cache.NewReflectorWithOptions(listThenWatch{source}, &unstructured.Unstructured{}, (*store[S])(items), cache.ReflectorOptions{Name: r.String()}).RunWithContext(ctx)
	return items
}

// pageSize limits how many whole objects are in memory. A pod takes about a hundred times as much as its summary.
const pageSize = 250

// listed is an item of a list.
type listed[S any] struct {
	runtime.Object // never used
	name           string
	summary        S
}

// list returns all objects as *listed[S]. It asks for the newest version, because a stale list would make pods look deleted.
func (c *Cache[S]) list(ctx context.Context, objects dynamic.ResourceInterface, selector string) (*metav1.List, error) {
	all := new(metav1.List)
	for options := (metav1.ListOptions{LabelSelector: selector, Limit: pageSize}); ; {
		page, err := objects.List(ctx, options)
		if err != nil {
			return nil, err
		}
		for i := range page.Items {
			summary, err := c.summarize(&page.Items[i])
			if err != nil {
				return nil, err
			}
			all.Items = append(all.Items, runtime.RawExtension{Object: &listed[S]{name: page.Items[i].GetName(), summary: summary}})
		}
		if all.ResourceVersion, options.Continue = page.GetResourceVersion(), page.GetContinue(); options.Continue == "" {
			return all, nil
		}
	}
}

// listThenWatch turns off streaming lists, whose errors would not reach the Cache.
type listThenWatch struct{ *cache.ListWatch }

func (listThenWatch) IsWatchListSemanticsUnSupported() bool { return true }

// Items returns the summaries by name, or an error while the objects cannot be listed.
func (c *Cache[S]) Items() (map[string]S, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.items), c.err
}

// Len returns the number of objects.
func (c *Cache[S]) Len() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.items)
}

// update runs change under the lock, and announces the change if it reports one.
func (c *Cache[S]) update(change func() bool) {
	c.mu.Lock()
	changed := change()
	c.mu.Unlock()
	if changed {
		c.changed()
	}
}

func (c *Cache[S]) fail(err error) { c.update(func() bool { c.err = err; return true }) }

// store is a Cache as a cache.ReflectorStore.
type store[S any] Cache[S]

func (s *store[S]) Add(object any) error { return s.Update(object) }

func (s *store[S]) Update(object any) error {
	u := object.(*unstructured.Unstructured)
	summary, err := s.summarize(u)
	if err != nil {
		return err
	}
	(*Cache[S])(s).update(func() bool {
		old, known := s.items[u.GetName()]
		s.items[u.GetName()] = summary
		return !known || !reflect.DeepEqual(old, summary)
	})
	return nil
}

func (s *store[S]) Delete(object any) error {
	(*Cache[S])(s).update(func() bool {
		delete(s.items, object.(*unstructured.Unstructured).GetName())
		return true
	})
	return nil
}

func (s *store[S]) Replace(objects []any, _ string) error {
	items := make(map[string]S, len(objects))
	for _, object := range objects {
		item := object.(*listed[S])
		items[item.name] = item.summary
	}
	(*Cache[S])(s).update(func() bool { s.items, s.err = items, nil; return true })
	return nil
}

func (s *store[S]) Resync() error { return nil }
