package client

import "sync"

// modeLock is a read-write lock whose readers can be interrupted while they wait. The zero value is unlocked.
type modeLock struct {
	mu      sync.Mutex
	readers int
	open    chan struct{} // closed when the present writer has finished; nil: there is none
	idle    chan struct{} // closed when the last reader has left; nil: the writer does not wait
}

// enter returns EINTR if the caller must not wait any longer.
func (m *modeLock) enter(by Caller) error {
	for {
		m.mu.Lock()
		open := m.open
		if open == nil {
			m.readers++
			m.mu.Unlock()
			return nil
		}
		m.mu.Unlock()
		if _, err := receive(by, open, nil); err != nil {
			return err
		}
	}
}

func (m *modeLock) leave() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.readers--; m.readers == 0 && m.idle != nil {
		close(m.idle)
		m.idle = nil
	}
}

// lock waits until no reader is left. New ones wait.
func (m *modeLock) lock() {
	m.mu.Lock()
	for m.open != nil {
		open := m.open
		m.mu.Unlock()
		<-open
		m.mu.Lock()
	}
	m.open = make(chan struct{})
	var idle chan struct{}
	if m.readers > 0 {
		idle = make(chan struct{})
		m.idle = idle
	}
	m.mu.Unlock()
	if idle != nil {
		<-idle
	}
}

func (m *modeLock) unlock() {
	m.mu.Lock()
	close(m.open)
	m.open = nil
	m.mu.Unlock()
}
