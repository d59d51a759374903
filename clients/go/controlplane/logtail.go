package controlplane

// This file keeps the end of a program's log for an error.

import (
	"strings"
	"sync"
)

// An error has so many lines of a log, and at most so many bytes.
const tailLinesMax, tailBytesMax = 20, 16 << 10

type logTail struct {
	mutex sync.Mutex
	text  []byte
}

func (l *logTail) Write(more []byte) (int, error) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.text = append(l.text, more...)
	l.text = l.text[max(0, len(l.text)-tailBytesMax):]
	return len(more), nil
}

func (l *logTail) String() string {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	lines := strings.Split(strings.TrimSpace(string(l.text)), "\n")
	return strings.Join(lines[max(0, len(lines)-tailLinesMax):], "\n")
}
