package command

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"appliance/raft/model"
	"appliance/raft/state"
)

// levelSubjects is the protocol level from which every audit record has a subject. Records
// are part of the state, so older binaries must write the same ones.
const levelSubjects = 4

// subjectAt returns the subject of a command's audit record.
func subjectAt(s *state.Snapshot, c Command) string {
	out := subject(c)
	if ClusterLevel(s) >= levelSubjects {
		out = strings.ReplaceAll(cmp.Or(out, laterSubject(c)), "\x00", "/") // of keys with two parts
	}
	return cut(out)
}

// laterSubject is subject for commands that have one from levelSubjects on.
func laterSubject(c Command) string {
	switch c := c.(type) {
	case *SetNode:
		return c.Node + " " + c.changes()
	case *OpenHostPorts:
		return listed(c.OpenTo)
	case *TrustProxies:
		return listed(c.Networks)
	case *PutCertificate:
		return c.Certificate.Name
	case *SetCertOrder:
		return c.Name
	case *DeleteCertificate:
		return c.Name
	case *PutIssuer:
		return c.Issuer.Name
	case *DeleteIssuer:
		return c.Name
	case *SetVIP:
		return "none"
	case *RecordBackup:
		return c.Where
	case *ExpectBackups:
		return "every " + c.Every.String()
	case *ResizeVolume:
		return c.Name
	case *SetAutopilot:
		return "voters " + listed(c.Voters)
	case *RaiseLevel:
		return strconv.Itoa(c.Level)
	case *RaiseGeneration:
		return strconv.FormatUint(c.Generation, 10)
	case *Reseal:
		return c.Key
	case *TakeLease:
		return c.Name
	case *ReleaseLease:
		return c.Name
	case *RecordEvent:
		return c.Event.Kind + " " + c.Event.Subject
	case *InitCluster:
		return c.Cluster.Name
	case *Checkpoint:
		return fmt.Sprintf("%d nodes differ", len(c.Diverged))
	case *Batch:
		return fmt.Sprintf("%d commands", len(c.Commands))
	}
	return cmp.Or(nodeSubject(c), taskSubject(c), serviceSubject(c))
}

func listed(names []string) string { return cmp.Or(strings.Join(names, " "), "none") }

func nodeSubject(c Command) string {
	switch c := c.(type) {
	case *RegisterNode:
		return c.Node.ID + " " + c.Node.Name
	case *UpdateNode:
		return c.Node.ID
	case *SetNodeStatus:
		return c.Node + " " + string(c.Status)
	case *ReportTrust:
		return c.Node
	case *SayGoodbye:
		return c.Node
	case *SetLeader:
		return c.Node
	case *SetVIPHolder:
		return c.Node
	}
	return ""
}

func taskSubject(c Command) string {
	ids := func(tasks []model.Task) string {
		out := make([]string, min(len(tasks), 16)) // the text is cut anyway
		for i := range out {
			out[i] = tasks[i].ID
		}
		return strings.Join(out, " ")
	}
	switch c := c.(type) {
	case *CreateTasks:
		return ids(c.Tasks)
	case *LaunchTasks:
		return ids(c.Tasks)
	case *Place:
		return fmt.Sprintf("%d tasks", len(c.Placements))
	case *ForgetTasks:
		return strings.Join(c.Tasks, " ")
	case *LoseTasks:
		return strings.Join(c.Tasks, " ")
	case *Observe:
		return c.Node
	case *AckStatus:
		return c.Task
	case *PutFramework:
		return c.Framework.ID
	case *RemoveFramework:
		return c.ID
	case *SetBackoff:
		return c.App
	}
	return ""
}

func serviceSubject(c Command) string {
	switch c := c.(type) {
	case *RegisterService:
		if len(c.Checks) > 0 {
			return c.Checks[0].Key()
		}
	case *UpdateCheck:
		return c.Node + "/" + c.ID
	case *DeregisterCheck:
		return c.Node + "/" + c.ID
	case *RenewSession:
		return c.ID
	case *MoveVolume:
		return c.Name + " to " + c.Primary
	case *VolumeFreed:
		return c.Identity
	case *StageRestore:
		return c.ID
	}
	return ""
}
