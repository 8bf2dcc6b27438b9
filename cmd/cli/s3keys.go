package cli

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"appliance/node/backup/restic"
	"appliance/raft/model"
)

// envLine matches NAME=VALUE, perhaps with spaces, quotes and a comment. The parser of Compose would expand $ in a key, and
// repeat keys in its errors.
var envLine = regexp.MustCompile(`^(?:export\s+)?(\w+)\s*=(\s*".*?"|\s*'.*?'|.*?)(?:\s+#.*)?$`)

// readS3Keys returns the credentials of S3 from a file with lines NAME=VALUE, or without one from the environment.
// The names are those of other programs that use S3.
func readS3Keys(file string) (*restic.S3Keys, error) {
	get, fix := os.Getenv, "use --env-file with a file that has both; sudo drops variables of your shell"
	if file != "" {
		raw, err := os.ReadFile(file)
		if err != nil {
			return nil, model.Errorf(model.CodeNotFound, "%s cannot be read", file).Because("%v", err)
		}
		vars := map[string]string{}
		for line := range strings.Lines(string(raw)) {
			if m := envLine.FindStringSubmatch(strings.TrimSpace(line)); m != nil {
				vars[m[1]] = strings.Trim(strings.TrimSpace(m[2]), `"'`)
			}
		}
		get = func(name string) string { return vars[name] }
		fix = "write both into " + file + ", each on a line as NAME=VALUE"
	}
	k := &restic.S3Keys{ID: get("AWS_ACCESS_KEY_ID"), Secret: get("AWS_SECRET_ACCESS_KEY"), Token: get("AWS_SESSION_TOKEN"),
		Region: cmp.Or(get("AWS_REGION"), get("AWS_DEFAULT_REGION"))}
	if k.ID == "" || k.Secret == "" {
		return nil, model.Errorf(model.CodeInvalid, "the credentials of S3 are missing").Because("AWS_ACCESS_KEY_ID or AWS_SECRET_ACCESS_KEY is not set").Try("%s", fix)
	}
	if name := get("AWS_CA_BUNDLE"); name != "" {
		raw, err := os.ReadFile(name)
		if err != nil {
			return nil, model.Errorf(model.CodeNotFound, "the file of AWS_CA_BUNDLE cannot be read").Because("%v", err).Try("name the certificate of the server's CA, or unset the variable")
		}
		k.CA = string(raw)
		k.CAFile, err = filepath.Abs(name)
		return k, err
	}
	return k, nil
}

// s3File returns the text of a file for readS3Keys.
func s3File(k *restic.S3Keys) string {
	if k == nil {
		return ""
	}
	return fmt.Sprintf("AWS_ACCESS_KEY_ID='%s'\nAWS_SECRET_ACCESS_KEY='%s'\nAWS_SESSION_TOKEN='%s'\nAWS_REGION='%s'\nAWS_CA_BUNDLE='%s'\n", k.ID, k.Secret, k.Token, k.Region, k.CAFile)
}
