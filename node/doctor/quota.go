package doctor

import (
	"cmp"
	"fmt"

	"appliance/nfs/store"
	"appliance/raft/model"
)

// quotaWarn is the share of a limit from which a volume is almost full.
const quotaWarn = 0.9

// Quota is how much of its limits a volume uses. A limit is 0 if there is none, or if the use is not known.
type Quota struct {
	Name            string
	Local           bool
	Bytes, MaxBytes uint64
	Files, MaxFiles uint64
}

// QuotaOf combines the settings of a volume with what its primary reports.
func QuotaOf(vol *model.Volume, s model.VolumeStatus) Quota {
	q := Quota{Name: vol.Name, Local: vol.Local, Files: s.Files, MaxFiles: s.MaxFiles}
	if s.UsedBytes != nil {
		q.Bytes, q.MaxBytes = *s.UsedBytes, cmp.Or(s.SizeBytes, vol.MaxBytes)
	}
	return q
}

// State returns "full" or "almost full", and the figures of the limit concerned. Both are empty if there is room.
func (q Quota) State() (state, figures string) {
	bytes, files := size(q.Bytes+mib-1)+" of "+size(q.MaxBytes+mib-1), fmt.Sprintf("%d of %d files", q.Files, q.MaxFiles)
	switch {
	case reaches(q.Bytes+min(mib, q.MaxBytes/10), q.MaxBytes, 1): // a write that does not fit fails as a whole
		return "full", bytes
	case reaches(q.Files, q.MaxFiles, 1):
		return "full", files
	case reaches(q.Bytes, q.MaxBytes, quotaWarn):
		return "almost full", bytes
	case reaches(q.Files, q.MaxFiles, quotaWarn):
		return "almost full", files
	}
	return "", ""
}

func reaches(used, limit uint64, share float64) bool {
	return limit > 0 && float64(used) >= share*float64(limit)
}

func checkQuotas(s *Sample, _ Previous) []Finding {
	var out []Finding
	for _, q := range s.Quotas {
		state, figures := q.State()
		if state == "" {
			continue
		}
		fix := fmt.Sprintf("raise both limits: appliance volumes resize %s SIZE", q.Name)
		if q.Local {
			fix = "raise its size in the app file and deploy that"
		} else if reaches(q.Files, store.FileLimit(0), quotaWarn) {
			fix = "move some to another volume: no size allows more files"
		}
		out = append(out, Finding{Code: VolumeFull, Severity: Warning, Subject: q.Name, What: "volume " + q.Name + " is " + state + ": " + figures,
			Why: `at the limit for its size or for its number of files, apps get "no space left on device"; hard links, long symbolic links and extended attributes count as files`, Fix: "delete files, or " + fix})
	}
	return out
}
