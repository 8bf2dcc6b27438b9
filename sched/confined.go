package sched

import (
	"slices"

	"appliance/raft/model"
	"appliance/raft/state"
)

// usualCapabilities are those that every container has unless it drops them.
var usualCapabilities = []string{"AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD", "NET_BIND_SERVICE", "NET_RAW",
	"SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT"}

// admitConfined refuses an app that could take over its node, if the environment is confined.
func admitConfined(env *model.Environment, spec *model.AppSpec) error {
	why := ""
	switch {
	case !env.Confined:
	case spec.Privileged:
		why = "it is privileged"
	case spec.Network == model.NetworkHost:
		why = "it uses the network of the node, whose own ports trust it"
	}
	for _, v := range spec.Volumes {
		if v.HostPath != "" {
			why = "it mounts the node's directory " + v.HostPath
		}
		if v.NFS != "" {
			why = "it mounts " + v.NFS + ", whose server trusts the node"
		}
	}
	for _, name := range spec.ContainerOptions().CapAdd {
		if name = model.CapabilityName(name); !slices.Contains(usualCapabilities, name) {
			why = "it adds the capability " + name
		}
	}
	if !env.Confined || why == "" {
		return nil
	}
	return model.Errorf(model.CodeDenied, "%s is not allowed in the environment %s", spec.ID, env.Name).Because("%s, and the environment is confined", why).
		Try("do without it, or deploy to an environment that is not confined; an operator can change that: appliance env create %s", env.Name)
}

// foreign returns why apps of an environment may not mount a volume, "" if they may. What others write to a volume of a
// confined environment could be read there, too, and any other may use a volume without an environment.
func foreign(s *state.Snapshot, env *model.Environment, v *model.Volume, readOnly bool) string {
	if env == nil || v.Env == env.Name {
		return ""
	}
	switch owner := state.Environments.Get(s, v.Env); {
	case env.Confined && v.Env == "":
		return "volume " + v.Name + " is of no environment, and the confined " + env.Name + " has only its own"
	case env.Confined:
		return "volume " + v.Name + " is of the environment " + v.Env + ", and " + env.Name + " is confined"
	case owner != nil && owner.Confined && !readOnly:
		return "volume " + v.Name + " is of the confined environment " + v.Env + ", so others may only read it"
	}
	return ""
}
