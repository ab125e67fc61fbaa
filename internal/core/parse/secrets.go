package parse

import "regexp"

// Hidden is shown in the place of a secret.
const Hidden = "(hidden)"

// urlPassword matches the password of a URL. It allows slashes there, because people paste S3 keys without escaping them.
var urlPassword = regexp.MustCompile(`(://[^\s/:]*:)\S*@`)

// HidePasswords returns a text without the passwords of the URLs in it.
func HidePasswords(text string) string { return urlPassword.ReplaceAllString(text, "${1}"+Hidden+"@") }
