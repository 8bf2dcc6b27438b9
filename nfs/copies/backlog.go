package copies

// maxBacklog limits the bytes of messages that a copy has read and not applied, besides the one that it reads.
const maxBacklog = 16 << 20

// backlog has the messages that a copy stores in the background, in their order. The zero value is empty. Not safe for
// concurrent use.
type backlog struct {
	jobs  []*job
	bytes int
}

type job struct {
	size int
	done chan struct{}
	err  error // valid when done is closed
}

func (j *job) wait() error {
	if j == nil {
		return nil
	}
	<-j.done
	return j.err
}

// add runs store in a goroutine. That must call earlier, which returns when the jobs before have ended, with their error.
// add returns when there is room for the next message, which it leaves beside a single job of any size, or with the error
// of a job.
func (b *backlog) add(size int, store func(earlier func() error) error) error {
	var previous *job
	if len(b.jobs) > 0 {
		previous = b.jobs[len(b.jobs)-1]
	}
	j := &job{size: size, done: make(chan struct{})}
	b.jobs, b.bytes = append(b.jobs, j), b.bytes+size
	go func() {
		j.err = store(previous.wait)
		close(j.done)
	}()
	return b.shrink(max(size, maxBacklog))
}

// drain returns when all jobs have ended, with their error.
func (b *backlog) drain() error { return b.shrink(0) }

func (b *backlog) shrink(to int) (err error) {
	for ; b.bytes > to; b.jobs = b.jobs[1:] {
		b.bytes -= b.jobs[0].size
		if failed := b.jobs[0].wait(); err == nil {
			err = failed
		}
	}
	return err
}
