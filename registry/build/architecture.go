package build

import (
	"debug/elf"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
)

// architectures has Go's names, which images use too, of those that Linux
// containers are made for.
var architectures = map[elf.Machine]string{
	elf.EM_X86_64: "amd64", elf.EM_AARCH64: "arm64", elf.EM_386: "386", elf.EM_ARM: "arm",
	elf.EM_PPC64: "ppc64le", elf.EM_RISCV: "riscv64", elf.EM_S390: "s390x",
}

// programs returns the architecture of the copied program that the image starts.
// If it starts none of them, it is that of all copied programs; if they differ, or
// there are none, it is "". So the image is right also if it is built on a machine
// of another kind, and the same everywhere.
func (s *Spec) programs() (string, error) {
	if len(s.Copies) == 0 {
		return "", nil
	}
	root, err := os.OpenRoot(s.Context)
	if err != nil {
		return "", err
	}
	defer root.Close()
	found, first := map[string]bool{}, s.Config.program()
	for _, c := range s.Copies {
		for _, source := range c.Sources {
			entries, err := s.expand(root, source, c, nil)
			if err != nil {
				return "", err
			}
			for _, e := range entries {
				name := architectureOf(root, e.from)
				if name != "" && e.to == first {
					return name, nil
				}
				found[name] = true
			}
		}
	}
	delete(found, "")
	if len(found) != 1 {
		return "", nil
	}
	return slices.Collect(maps.Keys(found))[0], nil
}

// program returns the path of the program that containers start, without the first slash.
func (c *Config) program() string {
	words := slices.Concat(c.Entrypoint, c.Cmd)
	if len(words) == 0 {
		return ""
	}
	if path.IsAbs(words[0]) {
		return strings.TrimPrefix(path.Clean(words[0]), "/")
	}
	return strings.TrimPrefix(path.Join("/", c.WorkingDir, words[0]), "/")
}

// architectureOf returns "" for a file that is no program.
func architectureOf(root *os.Root, name string) string {
	if st, err := root.Lstat(name); err != nil || !st.Mode().IsRegular() || st.Mode()&0o111 == 0 {
		return ""
	}
	f, err := root.Open(name)
	if err != nil {
		return ""
	}
	defer f.Close()
	program, err := elf.NewFile(f)
	if err != nil || !isProgram(program) {
		return ""
	}
	return architectures[program.Machine]
}

// isProgram distinguishes programs from shared libraries, which may be for other machines: packages of interpreted
// languages have them for several. Position-independent programs have the type of libraries, and the C library has an
// interpreter like a program, but a name, too.
func isProgram(f *elf.File) bool {
	if f.Type != elf.ET_DYN {
		return f.Type == elf.ET_EXEC
	}
	if name, err := f.DynValue(elf.DT_SONAME); err != nil || len(name) > 0 {
		return false
	}
	if slices.ContainsFunc(f.Progs, func(p *elf.Prog) bool { return p.Type == elf.PT_INTERP }) {
		return true
	}
	flags, err := f.DynValue(elf.DT_FLAGS_1)
	return err == nil && len(flags) > 0 && elf.DynFlag1(flags[0])&elf.DF_1_PIE != 0 // linked statically
}
