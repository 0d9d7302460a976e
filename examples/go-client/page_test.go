package leasehold

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"
)

// Sends the requests that the page shows, and compares the status and the fields of each answer.
func TestRequestsOfThePage(t *testing.T) {
	page, err := os.ReadFile("../../docs/service-api.md")
	must(t, err)
	shown := regexp.MustCompile(`(?m)^(GET|POST) (\S+) ?(.*)\n(\d+) ?(.*)$`).FindAllStringSubmatch(string(page), -1)
	check(t, len(shown) == 8, "the page shows %d requests", len(shown))
	m, _ := mutex(t, shared, 0)
	m.Name = "report"
	holder := launch(t, m.Lock).holds(t)
	var token any
	for at, parts := range shown {
		method, path, body, status, answer := parts[1], parts[2], parts[3], parts[4], parts[5]
		body = regexp.MustCompile(`"token": \d+`).ReplaceAllString(body, fmt.Sprintf(`"token": %.0f`, token))
		request, err := http.NewRequest(method, shared[0].url+path, strings.NewReader(body))
		must(t, err)
		request.Header.Set("Content-Type", "application/json")
		response, err := http.DefaultClient.Do(request)
		must(t, err)
		var expected, actual object
		json.Unmarshal([]byte(answer), &expected)
		json.NewDecoder(response.Body).Decode(&actual)
		response.Body.Close()
		check(t, fmt.Sprint(response.StatusCode) == status && len(actual) == len(expected), "%s: %s %v", path, response.Status, actual)
		for field, value := range expected {
			found, exists := actual[field]
			check(t, exists && (found == nil) == (value == nil), "%s: %s differs in %v", path, field, actual)
		}
		token = actual["token"]
		if at == 0 {
			must(t, holder.finish(t))
		}
	}
}
