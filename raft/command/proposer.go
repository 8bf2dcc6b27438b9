package command

import "context"

// Proposer proposes commands to the leader; every node has one. Propose returns
// after the command is committed and applied here, unless this node is more than
// a second behind: who reads the change must wait for Result.Index. Its error is
// one of the log; a refusal is in Result.Err.
type Proposer interface {
	Propose(ctx context.Context, c Command) (Result, error)
}

// Unsure reports whether a command that Do has proposed may have taken effect, or still may, after an error: nobody has
// refused it, but the answer may be lost.
func Unsure(res Result, err error) bool { return err != nil && (res.Err == nil || res.Trimmed()) }

// Do proposes a command and returns a refusal as an error.
func Do(ctx context.Context, p Proposer, c Command) (Result, error) {
	res, err := p.Propose(ctx, c)
	if err != nil {
		return res, err
	}
	if res.Err != nil {
		return res, res.Err
	}
	return res, nil
}
