package backup

import (
	"fmt"
	"strings"
	"testing"

	"appliance/node/backup/restic"
)

// An address that is accepted gets into events, which everybody may read.
func TestNoPasswordPassesAsPartOfAnAddress(t *testing.T) {
	keys, parts := &restic.S3Keys{ID: "a", Secret: "b"}, []string{"", "1234", "/", "1234/", "ssh/", "//", "#", "?", "@", ":", "://", "%", "%2F", " ", "\n", "[", "]"}
	for _, form := range []string{
		"s3:http://%s@host:8333/bucket/c", "s3:https://%s@192.0.2.1/bucket", "s3:%s@[::1]:9000/bucket", "s3://%s@host/bucket", "s3:https:/%s@host/bucket",
		"sftp:%s@host:b", "sftp:%s@host:/b", "sftp://%s@host/b", "sftp://%s@host:2222//b", "rest:https://%s@host/", "S3:%s@host/bucket", "%s@host:/b",
	} {
		passed := 0
		for _, user := range []string{"me", "", "first.last", "me@corp", "team/me"} {
			for _, before := range parts {
				for _, after := range parts {
					if before == "1234/" && strings.ContainsAny(user, ".@") && !strings.HasPrefix(form, "sftp:%s") {
						continue // that is HOST:PORT/PATH, see TestSpecialCharactersInAddresses
					}
					address := fmt.Sprintf(form, user+":"+before+"hunter2"+after+"x")
					if _, err := (Place{Repository: address, S3: keys}).storage(quiet); err == nil || strings.Contains(err.Error(), "hunter2") {
						if passed++; passed == 1 {
							t.Errorf("%q: %v", address, err)
						}
					}
				}
			}
		}
	}
}

func TestSpecialCharactersInAddresses(t *testing.T) {
	for address, advice := range map[string]string{
		"s3:https://host:9000/bucket/a b+ü&=%25,;@": "",
		"s3:https://host/bucket/a@b/c":              "",
		"s3:http://192.0.2.1:9000/bucket/a@b/c":     "",
		"s3:http://[::1]:9000/bucket/a@b/c":         "",
		"s3:https://host:9000/bucket/a%40b/%23%3F":  "",
		"sftp:me@host:dir@2":                        "",
		"sftp:me@host:/home/me@corp/b#1?":           "",
		"sftp:host:/pool/@backup/b":                 "",
		"sftp://me@host:2222//dir@2":                "",
		"sftp://me@[::1]:2222//dir@2/b":             "",
		"sftp://me@host:2222//home/me@corp/b":       "",
		"s3:https://host.lan:9000/bucket/a@b/c":     "",
		"sftp://host/a%40b:c":                       "",
		"s3:https://host:9000/bucket/a@b/c":         "%40",
		"s3:http://id:1234/secret@host":             "%40",
		"s3:http://id:/secret@/bucket":              "%40",
		"sftp:host:a@b:c":                           "%40",
		"sftp:me:secret@host/b":                     "%40",
		"s3:https://host/bucket/c#2":                "%23",
		"s3:host/bucket/c#":                         "%23",
		"s3:https://host/bucket/c?":                 "%3F",
		"sftp://me@host/sp ace#1":                   "%23",
		"sftp://me@host/b?1":                        "%3F",
	} {
		_, err := Place{Repository: address, S3: &restic.S3Keys{ID: "a", Secret: "b"}}.storage(quiet)
		if (err == nil) != (advice == "") || !strings.Contains(fmt.Sprint(err), advice) {
			t.Errorf("%s: %v, want %q", address, err, advice)
		}
	}
}
