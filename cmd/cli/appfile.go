package cli

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"appliance/raft/model"

	"go.yaml.in/yaml/v4"
)

// appFile is the file in a project's repository that says how to build the image
// and how to run it. YAML or JSON.
type appFile struct {
	Name  string    `json:"name"`
	Build buildSpec `json:"build"`
	// App is a model.AppSpec as the user wrote it: defaults are filled in when
	// it is deployed.
	App json.RawMessage `json:"app"`
}

// buildSpec says what the image is made of.
type buildSpec struct {
	From       string            `json:"from,omitempty"`       // "scratch" (default) or an image, as in the app part
	Files      map[string]string `json:"files,omitempty"`      // source, relative to the file -> path in the image
	Dockerfile string            `json:"dockerfile,omitempty"` // instead of Files
	Entrypoint []string          `json:"entrypoint,omitempty"`
	Cmd        []string          `json:"cmd,omitempty"`
	Env        map[string]string `json:"env,omitempty"`
	Ports      []string          `json:"ports,omitempty"`
	User       string            `json:"user,omitempty"`
	WorkDir    string            `json:"workDir,omitempty"`
	StopSignal string            `json:"stopSignal,omitempty"` // asks the program to exit; default SIGTERM
	Labels     map[string]string `json:"labels,omitempty"`
}

// maxAppFile is the size limit in bytes; real files have some hundred.
const maxAppFile = 1 << 20

// loadAppFile reads an app file strictly: a misspelt field is an error.
func loadAppFile(path string) (*appFile, error) {
	raw, err := readLimited(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil, model.Errorf(model.CodeNotFound, "there is no file %s", path).Try("name the app file with -f, or run the command in the app's directory")
	}
	if err != nil {
		return nil, err
	}
	var document yaml.Node
	var generic any
	err = yaml.Unmarshal(raw, &document) // JSON is YAML too
	if err == nil {
		textual(&document)
		err = cmp.Or(checkModes(&document), document.Decode(&generic))
	}
	if err != nil {
		return nil, model.Errorf(model.CodeInvalid, "%s cannot be read", path).Because("%v", err)
	}
	if file, ok := generic.(map[string]any); ok {
		if app, ok := file["app"].(map[string]any); ok {
			delete(app, "id") // it follows from the environment and the name
		} else if file["app"] == nil {
			file["app"] = struct{}{}
		}
	}
	asJSON, err := json.Marshal(generic)
	if err != nil {
		return nil, model.Errorf(model.CodeInvalid, "%s cannot be read", path).Because("%v", err)
	}
	if file, ok := generic.(map[string]any); ok && file["services"] != nil {
		return nil, model.Errorf(model.CodeInvalid, "%s is a Compose file", path).Because("an app file is needed here").
			Try("deploy it, which also builds its images: appliance deploy -f %s", path)
	}
	var f appFile
	err = model.ExplainType("", model.DecodeStrict(asJSON, &f))
	if err == nil {
		_, err = model.ParseSpec(f.App, model.DecodeStrict)
	}
	if err != nil {
		return nil, model.Errorf(model.CodeInvalid, "%s is not an app file", path).Because("%v", err).Try("check the spelling; see appliance build --help for the form")
	}
	if f.Name == "" {
		return nil, model.Errorf(model.CodeInvalid, "%s has no name", path).Try("add a line such as: name: notejam")
	}
	return &f, nil
}

// textual makes the values of env, labels and sysctls strings, exactly as written:
// an unquoted 8080 or 1.10 must not become a number. It also keeps values that are a plain <<.
func textual(n *yaml.Node) {
	for i, c := range n.Content {
		if c.Tag == "!!merge" && (n.Kind != yaml.MappingNode || i%2 == 1) {
			c.Tag = "!!str" // findings/yaml-drops-merge-sign-as-value.sh
		}
		if n.Kind != yaml.MappingNode || i%2 == 1 || !slices.Contains([]string{"env", "labels", "sysctls"}, c.Value) {
			textual(c)
			continue
		}
		for j, v := range n.Content[i+1].Content {
			if j%2 == 0 || v.Kind != yaml.ScalarNode {
				continue
			}
			if v.Tag == "!!null" {
				v.Value = ""
			}
			v.Tag = "!!str"
		}
	}
}

// checkModes refuses permissions that are written as for chmod(1): YAML reads 400 as a decimal number, which would let the
// group write. JSON has no other numbers, and quotes its keys.
func checkModes(n *yaml.Node) error {
	for i, c := range n.Content {
		if n.Kind == yaml.MappingNode && i%2 == 0 && c.Value == "mode" && c.Style == 0 {
			if v := n.Content[i+1]; v.Tag == "!!int" && !strings.HasPrefix(v.Value, "0") {
				return fmt.Errorf("line %d: mode %s would be a decimal number; write octal digits after a 0, as in 0440", v.Line, v.Value)
			}
		}
		if err := checkModes(c); err != nil {
			return err
		}
	}
	return nil
}

func readLimited(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	raw, err := io.ReadAll(io.LimitReader(f, maxAppFile+1))
	if err == nil && len(raw) > maxAppFile {
		err = fmt.Errorf("%s has more than %d bytes", path, maxAppFile)
	}
	return raw, err
}
