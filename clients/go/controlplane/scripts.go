package controlplane

// This file writes the scripts through which envtest starts a program that must end with this process.

import (
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// envtest reads the help before each start. The API server needs a tenth of a second for it, so the script has a copy.
const scriptFormat = `#!/bin/sh
[ "$*" = --help ] && cat "$0.help" 2>/dev/null && exit
exec %s test-cluster supervise $PPID -- %s "$@"
`

// A smaller file is a script. The servers have tens of megabytes.
const programBytesMin = 1 << 20

// supervised returns a script that runs a program until the script's parent ends. envtest can start it again
// at any time, so it is in the user's cache and not in a temporary directory.
func (p *Plane) supervised(program string) (string, error) {
	supervisor, errSupervisor := absolutePath(p.program)
	program, errProgram := absolutePath(program)
	file, errFile := os.Stat(program)
	cache, errCache := os.UserCacheDir()
	if err := errors.Join(errSupervisor, errProgram, errFile, errCache); err != nil {
		return "", err
	}
	text := fmt.Sprintf(scriptFormat, quoted(supervisor), quoted(program))
	// Another program at the same path has another help.
	hash := sha256.Sum256(fmt.Append(nil, text, file.Size(), file.ModTime().UnixNano()))
	// The errors of envtest have the name of the file.
	script := filepath.Join(cache, "kvorum", "envtest", fmt.Sprintf("%x", hash[:8]), filepath.Base(program))
	if _, err := os.Stat(script); err != nil {
		copyHelp(program, script+".help")
		if err := publish(script, []byte(text), 0o700); err != nil {
			return "", err
		}
	}
	// This fails if the file system allows no programs.
	return exec.LookPath(script)
}

// copyHelp makes no copy for a script or a link to a version manager, which can start another version each time.
// Without the copy, the program is asked.
func copyHelp(program, file string) {
	target, err := filepath.EvalSymlinks(program)
	if err != nil || filepath.Base(target) != filepath.Base(program) {
		return
	}
	if about, err := os.Stat(target); err != nil || about.Size() < programBytesMin {
		return
	}
	if help, err := exec.Command(program, "--help").CombinedOutput(); err == nil {
		_ = publish(file, help, 0o600)
	}
}

// publish lets a file appear complete, because other packages are tested at the same time.
func publish(file string, content []byte, mode os.FileMode) error {
	draft := file + rand.Text()
	err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(draft, content, mode))
	if err == nil {
		err = os.Rename(draft, file)
	}
	if err != nil {
		_ = os.Remove(draft)
	}
	return err
}

func absolutePath(program string) (string, error) {
	path, err := exec.LookPath(program)
	if err != nil {
		return "", err
	}
	return filepath.Abs(path)
}

// quoted returns one word of a shell.
func quoted(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }
