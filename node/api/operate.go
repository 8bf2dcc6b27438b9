package api

import (
	"context"
	"net/http"
)

// operator is the permission for operators' changes.
var operator = Need{Write: true, Operator: true}

// operate mounts a change for operators. Agents forward it to a master, which
// checks the sender's permission itself. fn sees everything that was acknowledged
// before, so it may say that something does not exist.
func (s *Server) operate[T any](path string, fn func(ctx context.Context, req *T) (any, error)) {
	s.onMaster("POST", path, s.decoded(func(*T) Need { return operator }, func(ctx context.Context, req *T) (any, error) {
		if err := s.Cluster.Sync(ctx); err != nil {
			return nil, err
		}
		return fn(ctx, req)
	}))
}

// operateRaw is operate for other methods and bodies.
func (s *Server) operateRaw(method, path string, fn handler) {
	s.onMaster(method, path, s.authorized(operator, func(w http.ResponseWriter, r *http.Request) error {
		ctx, cancel := context.WithTimeout(r.Context(), writeTimeout)
		defer cancel()
		if err := s.Cluster.Sync(ctx); err != nil {
			return err
		}
		return fn(w, r)
	}))
}

// onMaster mounts h on masters, and on agents a handler that forwards requests
// to a master. first are checks that only the receiving node can make; h must
// make them too.
func (s *Server) onMaster(method, path string, h http.HandlerFunc, first ...func(*http.Request) error) {
	if s.Pass != nil {
		h = answered(func(w http.ResponseWriter, r *http.Request) error {
			for _, check := range first {
				if err := check(r); err != nil {
					return err
				}
			}
			return s.Pass(w, r)
		})
	}
	s.mux.HandleFunc(method+" "+Prefix+path, h)
}
