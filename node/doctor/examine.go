package doctor

// own are the checks of a node by itself. Every node runs them; a checkup
// collects their findings.
var own = []func(*Sample, Previous) []Finding{checkDisks, checkLog, checkVolumeDisk, checkClock, checkLoad, checkFiles, checkMemory, checkCerts, checkState, checkSnapshot, checkDamage, checkUnserved, checkQuotas, checkImages, checkSecrets, checkParts}

// shared are the checks of the cluster. Nodes may see it differently; a checkup
// reports what the node that was asked sees.
var shared = []func(*Sample, Previous) []Finding{checkMasters, checkVolumes, checkLocalVolumes, checkBackup, checkVersions, checkNodes, checkLinks}

// Examine returns the findings of a sample. previous gives the severities of
// the findings that are open now, for hysteresis.
func Examine(s *Sample, previous Previous) []Finding {
	var out []Finding
	for _, check := range own {
		for _, f := range check(s, previous) {
			f.Node = s.Node
			out = append(out, f)
		}
	}
	for _, check := range shared {
		out = append(out, check(s, previous)...)
	}
	return out
}
