package copies

import (
	"cmp"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// Jobs wait for the disk side by side, end in their order, and hear of the errors of earlier ones.
func TestBacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b backlog
		var order []int
		var heard []error
		failed, began := errors.New("the disk has failed"), time.Now()
		add := func(i int, disk time.Duration, err error) error {
			return b.add(maxBacklog/3, func(earlier func() error) error {
				time.Sleep(disk)
				before := earlier()
				order, heard = append(order, i), append(heard, before)
				return cmp.Or(before, err)
			})
		}
		if err := errors.Join(add(0, 3*time.Second, nil), add(1, 5*time.Second, failed), add(2, 0, nil)); err != nil || time.Since(began) > 0 {
			t.Errorf("with room: %v after %v", err, time.Since(began))
		}
		if err := add(3, 0, nil); err != nil || time.Since(began) != 3*time.Second {
			t.Errorf("without room: %v after %v", err, time.Since(began))
		}
		if err := b.drain(); err != failed || time.Since(began) != 5*time.Second {
			t.Errorf("at the end: %v after %v", err, time.Since(began))
		}
		if !slices.Equal(order, []int{0, 1, 2, 3}) || !slices.Equal(heard, []error{nil, nil, failed, failed}) || b.drain() != nil {
			t.Errorf("the jobs have ended in the order %v, and heard %v", order, heard)
		}
	})
}
