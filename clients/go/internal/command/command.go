// Package command finds and runs the kvorum binary. No error has a whole command line, because that can
// contain a password.
package command

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"
)

// The time for the rest of the output after a command has ended. Its children can keep the pipes open.
const outputMax = 5 * time.Second

// Binary returns the path in $KVORUM, or else a name that is looked up in $PATH.
func Binary() string {
	return cmp.Or(os.Getenv("KVORUM"), "kvorum")
}

// CannotRun adds to the error of a start how to get the binary.
func CannotRun(err error) error {
	return fmt.Errorf("cannot run kvorum: %w. The Go module has no binary. Take it from the archive of a release, "+
		"or run `cargo install --locked --path .` in a clone of kvorum. Then put it in $PATH, or set $KVORUM to its path",
		err)
}

// Run runs a command with only these ETCDCTL_* variables, and returns its standard output. The differences
// that `state diff` finds are no error.
func Run(ctx context.Context, binary string, variables []string, stdin string, arguments ...string) (string, error) {
	// A flag can have a password.
	name, _, _ := strings.Cut("kvorum "+strings.Join(arguments[:min(2, len(arguments))], " "), " -")
	command := exec.CommandContext(ctx, binary, arguments...)
	// The user's variables are meant for another cluster.
	inherited := slices.DeleteFunc(os.Environ(), func(variable string) bool {
		return strings.HasPrefix(variable, "ETCDCTL_")
	})
	command.Env = append(inherited, variables...)
	command.Stdin = strings.NewReader(stdin)
	command.WaitDelay = outputMax
	var stderr bytes.Buffer
	command.Stderr = &stderr
	output, err := command.Output()
	var exit *exec.ExitError
	hasRun := errors.As(err, &exit)
	switch {
	case err == nil || hasRun && name == "kvorum state diff" && exit.ExitCode() == 1 && len(output) > 0:
		// It has written warnings. The other commands write their progress.
		if strings.HasPrefix(name, "kvorum state ") {
			fmt.Fprint(os.Stderr, &stderr)
		}
		return string(output), nil
	case ctx.Err() != nil:
		return "", fmt.Errorf("%s has not exited in time: %w", name, ctx.Err())
	case hasRun:
		return "", fmt.Errorf("%s has failed with %w: %s", name, err, bytes.TrimSpace(stderr.Bytes()))
	case command.Process == nil:
		return "", CannotRun(err)
	default:
		return "", fmt.Errorf("%s: %w", name, err)
	}
}
