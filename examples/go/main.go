// Command notes serves text notes from MariaDB behind the gateway. See docs/guides/any-database.md.
package main

import (
	"crypto/subtle"
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	_ "github.com/go-sql-driver/mysql"
)

// A rejection is an error after which the request has certainly had no effect.
type rejection struct {
	status  int
	message string
}

func (r rejection) Error() string { return r.message }

type service struct {
	db    *sql.DB
	token string
}

func (s service) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var rejected rejection
	if err := s.route(w, r); errors.As(err, &rejected) {
		http.Error(w, rejected.message, rejected.status)
	} else if err != nil {
		// A commit that reports an error may have taken effect. The gateway treats a 500 as an unknown outcome.
		log.Print(err)
		http.Error(w, "the database request failed", http.StatusInternalServerError)
	}
}

func (s service) route(w http.ResponseWriter, r *http.Request) error {
	// The gateway's headers are not signed, so only this token shows that they are the gateway's.
	if subtle.ConstantTimeCompare([]byte(r.Header.Get("Authorization")), []byte("Bearer "+s.token)) != 1 {
		return rejection{http.StatusUnauthorized, "the token is missing or wrong"}
	}
	id, err := strconv.ParseInt(strings.TrimPrefix(r.URL.Path, "/"), 10, 64)
	if err != nil {
		return rejection{http.StatusNotFound, "the path must be the number of a note"}
	}

	switch r.Method {
	case http.MethodGet, http.MethodHead:
		return readNote(s.db, w, id)
	case http.MethodPut, http.MethodPost:
		return writeNote(s.db, w, r, id)
	default:
		w.Header().Set("Allow", "GET, HEAD, PUT, POST")
		return rejection{http.StatusMethodNotAllowed, "the method is not supported"}
	}
}

func main() {
	address := flag.String("listen", "127.0.0.1:8080", "address to listen on")
	dsn := flag.String("db", "", "connection string, such as USER@unix(SOCKET)/notes")
	flag.Parse()

	token, err := os.ReadFile("notes.token")
	check(err)
	db, err := sql.Open("mysql", *dsn)
	check(err)
	check(db.Ping())
	listener, err := net.Listen("tcp", *address)
	check(err)

	fmt.Printf("listening http://%s\n", listener.Addr())
	server := http.Server{Handler: service{db, strings.TrimSpace(string(token))}, ReadTimeout: 30 * time.Second}
	check(server.Serve(listener))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
