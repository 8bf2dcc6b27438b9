// Command program is the conformance suite's image: package app as a process.
package main

import (
	"context"
	"os"
	"os/exec"
	"os/signal"
	"syscall"

	"appliance/sched/runtime/runtimetest/app"
)

func main() {
	if len(os.Args) > 1 && os.Args[1] == "beside" { // the command that follows, beside a process that stays and has its output
		child := exec.Command(os.Args[0], "later", "600000")
		if child.Stdout = os.Stdout; child.Start() != nil {
			os.Exit(126)
		}
		os.Args = os.Args[1:]
	}
	in, out := make(chan os.Signal, 8), make(chan syscall.Signal, 8)
	signal.Notify(in, syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGUSR1, syscall.SIGUSR2)
	go func() {
		for s := range in {
			out <- s.(syscall.Signal)
		}
	}()
	os.Exit(app.Main(context.Background(), &app.Proc{Args: os.Args[1:], Env: os.Environ(),
		Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr, Signals: out}))
}
