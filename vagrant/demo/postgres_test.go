package demo

import (
	"bufio"
	"context"
	"fmt"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"appliance/node/api"
	"appliance/raft/model"
	"appliance/raft/needs"
)

// A database without replication: one instance, one volume.
const (
	database     = "postgres"
	databasePort = 15432
	restarts     = 10
	deploys      = 5
)

// TestPostgreSQL restarts, deploys and moves a PostgreSQL server under pgbench, and takes its node away, once with the
// server still running there. Two servers must never use the data at once, recovery may be needed only after the loss of
// a node, and no acknowledged transaction may be missing.
func TestPostgreSQL(t *testing.T) {
	t.Parallel()
	needs.Root(t)
	needs.Tool(t, "pgbench", "postgresql")
	s := newDemo(t)
	p := &postgres{Demo: s, client: s.cluster.Masters()[0].Name}
	step := func(name string, run func(ctx context.Context) error) {
		t.Helper()
		began := time.Now()
		if err := run(t.Context()); err != nil {
			p.logDatabase(t)
			s.logDiagnostics(t)
			t.Fatalf("%s: %v", name, err)
		}
		t.Logf("%s took %s", name, short(time.Since(began)))
	}
	step("machines", s.machines)
	step("deploy", p.deployServer)
	load := p.startLoad(t)
	step("restart", func(ctx context.Context) error { return p.repeat(ctx, restarts, "restart", database, "--env", envTest) })
	step("deploy again", func(ctx context.Context) error { return p.repeat(ctx, deploys, "deploy", database, "--env", envTest) })
	step("move", p.move)
	step("a node is cut off", func(ctx context.Context) error { return p.loseNode(ctx, "link", "down", "up") })
	step("a node loses power", func(ctx context.Context) error { return p.loseNode(ctx, "poweroff", "", "") })
	step("verify", func(ctx context.Context) error {
		load.end.Store(true)
		if _, err := s.run(ctx, "restart", database, "--env", envTest); err != nil { // ends pgbench, too
			return err
		}
		load.done.Wait()
		return p.verify(ctx, 2)
	})
}

type postgres struct {
	*Demo
	client string // the machine on which pgbench runs
}

// prepare builds an image from the host's PostgreSQL package, in a machine of the lab.
const prepare = `set -e
cd /usr/lib/postgresql; version=$(ls | sort -n | tail -1); at=/usr/lib/postgresql/$version
dir=/srv/postgres; root=$dir/root; mkdir -p $root/usr/share/postgresql
take() { for f; do mkdir -p $root$(dirname $f); cp -L $f $root$f; done; }
take /bin/sh $at/bin/postgres $at/bin/initdb $at/lib/plpgsql.so $at/lib/dict_snowball.so
take $(ldd /bin/sh $at/bin/postgres $at/bin/initdb $at/lib/*snowball.so | grep -v ':$' | grep -o ' */[^ ]*\.so[^ ]*' | sort -u)
cp -r /usr/share/postgresql/$version $root/usr/share/postgresql/
cat >$dir/start <<END
#!/bin/sh
set -e
PATH=$at/bin
if ! [ -e /data/ready ]; then
  initdb --pgdata=/data/pg --username=postgres --auth=trust --no-locale --encoding=UTF8 --no-sync --wal-segsize=4
  echo host all all all trust >>/data/pg/pg_hba.conf
  : >/data/ready
fi
exec postgres -D /data/pg -h '*' -k '' -c jit=off -c shared_buffers=16MB -c log_line_prefix='%m ' 2>>/data/log
END
chmod 755 $dir/start
cat >$dir/appliance.yaml <<END
name: postgres
build:
  files: {root: /, start: /start}
  entrypoint: [/start]
  user: "65534:65534"
  stopSignal: SIGINT
app:
  instances: 1
  resources: {cpus: 0.1, mem: 256}
  ports: [{name: sql, containerPort: 5432, hostPort: 15432}]
  checks: [{type: tcp, interval: 1s, grace: 2m}]
  volumes: [{name: "postgres-{env}", path: /data}]
  killGrace: 60s
END
appliance build $dir
`

const tables = `CREATE TABLE acked (run int, client int, n int, PRIMARY KEY (run, client, n));
CREATE TABLE accounts AS SELECT id, 0 AS balance FROM generate_series(1, 1000) id; ALTER TABLE accounts ADD PRIMARY KEY (id);`

// transaction inserts its number and changes a balance; verify compares both.
const transaction = `\set n :n + 1
\set id random(1, 1000)
BEGIN;
UPDATE accounts SET balance = balance + 1 WHERE id = :id;
INSERT INTO acked VALUES (:run, :client_id, :n);
END;
`

func (p *postgres) deployServer(ctx context.Context) error {
	if _, err := p.lab.Output(ctx, p.client, "sh", "-c", prepare); err != nil {
		return err
	}
	if _, err := p.run(ctx, "deploy", database, "--env", envTest); err != nil {
		return err
	}
	if err := await(ctx, stepTime, func(ctx context.Context) error { _, err := p.query(ctx, tables); return err }); err != nil {
		return err
	}
	_, err := p.lab.Output(ctx, p.client, "sh", "-c", "mkdir -p /srv/load; cat >/srv/load/transaction <<'END'\n"+transaction+"END")
	return err
}

// connection is the clients' connection string. It names all machines of the environment: the server is on one of them.
// A client that waits for a response notices only by keep-alive probes that the server's node is gone.
func (p *postgres) connection() string {
	var hosts []string
	for _, m := range p.cluster.Machines {
		if m.Name == "ms1" || m.Name == "ms2" {
			hosts = append(hosts, m.Address.String())
		}
	}
	return fmt.Sprintf("host=%s port=%d user=postgres dbname=postgres connect_timeout=2 tcp_user_timeout=3000 keepalives_idle=1 keepalives_interval=1 keepalives_count=3", strings.Join(hosts, ","), databasePort)
}

func (p *postgres) query(ctx context.Context, sql string) (string, error) {
	out, err := p.lab.Output(ctx, p.client, "psql", "-X", "-A", "-t", "-v", "ON_ERROR_STOP=1", "-c", sql, p.connection())
	return strings.TrimSpace(string(out)), err
}

// pgload runs pgbench, and starts it again whenever the server has ended.
type pgload struct {
	end  atomic.Bool
	done sync.WaitGroup
}

func (p *postgres) startLoad(t *testing.T) *pgload {
	l := &pgload{}
	ctx, cancel := context.WithCancel(t.Context())
	l.done.Go(func() {
		for run := 1; ctx.Err() == nil && !l.end.Load(); run++ {
			p.lab.Output(ctx, p.client, "sh", "-c", fmt.Sprintf(`cd /srv/load && exec pgbench -n -c 4 -R 200 -T 120 -l --log-prefix=run-%d -D run=%d -D n=0 -f transaction "%s"`,
				run, run, p.connection())) // it ends with an error when the server ends
			pauseFor(ctx, 100*time.Millisecond)
		}
	})
	t.Cleanup(func() { cancel(); l.done.Wait() })
	return l
}

// repeat runs a command that replaces the server, several times under load.
func (p *postgres) repeat(ctx context.Context, times int, args ...string) error {
	for range times {
		if _, err := p.run(ctx, args...); err != nil {
			return err
		}
		if err := p.waitForLoad(ctx); err != nil {
			return err
		}
	}
	return nil
}

// waitForLoad waits until pgbench has committed more transactions.
func (p *postgres) waitForLoad(ctx context.Context) error {
	const some = 50
	first := -1
	return await(ctx, stepTime, func(ctx context.Context) error {
		text, err := p.query(ctx, "SELECT count(*) FROM acked")
		if err != nil {
			return err
		}
		now, err := strconv.Atoi(text)
		if first < 0 {
			first = now
		}
		if err == nil && now < first+some {
			err = fmt.Errorf("pgbench has made %d transactions, %d before", now, first)
		}
		return err
	})
}

// machine returns the machine on which the server runs.
func (p *postgres) machine(ctx context.Context) (string, error) {
	path := "/tasks?" + url.Values{"app": {model.AppID(envTest, database)}}.Encode()
	tasks, err := p.api(p.client).get[[]api.TaskView](ctx, path)
	if err != nil || len(tasks) != 1 {
		return "", fmt.Errorf("%d tasks, %w", len(tasks), err)
	}
	return tasks[0].NodeName, nil
}

// move drains the server's machine, so that the server moves to another.
func (p *postgres) move(ctx context.Context) error {
	old, err := p.machine(ctx)
	if err != nil {
		return err
	}
	if _, err := p.run(ctx, "drain", old); err != nil {
		return err
	}
	err = await(ctx, stepTime, func(ctx context.Context) error {
		now, err := p.machine(ctx)
		if err == nil && now == old {
			err = fmt.Errorf("the server stays on %s", old)
		}
		return err
	})
	if err == nil {
		err = p.waitForLoad(ctx)
	}
	if err == nil {
		_, err = p.run(ctx, "drain", old, "--off")
	}
	return err
}

// loseNode takes away the machine on which the server runs, waits until it runs elsewhere, and brings the machine back.
func (p *postgres) loseNode(ctx context.Context, verb, off, on string) error {
	victim, err := p.machine(ctx)
	if err != nil {
		return err
	}
	args := []string{"lab", verb, victim}
	if off != "" {
		args = append(args, off)
	}
	if _, err := p.run(ctx, args...); err != nil {
		return err
	}
	if err := p.waitForLoad(ctx); err != nil {
		return err
	}
	if on != "" {
		_, err = p.run(ctx, "lab", verb, victim, on)
	} else {
		_, err = p.run(ctx, "lab", "start", victim)
	}
	if err == nil {
		err = p.settled(ctx)
	}
	if err == nil {
		err = p.waitForLoad(ctx)
	}
	return err
}

// Lines of the server's log.
var (
	starts    = regexp.MustCompile(`starting PostgreSQL`)
	ends      = regexp.MustCompile(`database system is shut down`)
	recovered = regexp.MustCompile(`automatic recovery in progress`)
)

// verify checks the log of all servers, and that every transaction is there that pgbench saw committed. lost is the
// number of nodes that were taken away.
func (p *postgres) verify(ctx context.Context, lost int) error {
	log, err := p.query(ctx, "SELECT pg_read_file('/data/log')")
	if err != nil {
		return err
	}
	running, recoveries, count := false, 0, 0
	for line := range strings.Lines(log) {
		switch {
		case starts.MatchString(line):
			if running {
				lost-- // only the server of a lost node ends without a log entry
			}
			running, count = true, count+1
		case ends.MatchString(line):
			running = false
		case recovered.MatchString(line):
			recoveries++
		}
	}
	if lost < 0 || recoveries > 2 || count < restarts+deploys {
		return fmt.Errorf("%d servers, %d recoveries, %d more servers without a shutdown in the log than lost nodes:\n%s", count, recoveries, -lost, log)
	}
	acked, err := p.lab.Output(ctx, p.client, "sh", "-c", `cd /srv/load && awk '{split(FILENAME, f, "[-.]"); n[f[2] " " $1]++} END {for (k in n) print k, n[k]}' run-*`)
	if err != nil {
		return err
	}
	rows, err := p.query(ctx, "SELECT run, client, count(*) FROM acked WHERE n > 0 GROUP BY run, client")
	if err != nil {
		return err
	}
	there := map[string]int{}
	for line := range strings.Lines(rows) {
		f := strings.Split(strings.TrimSpace(line), "|")
		there[f[0]+" "+f[1]], _ = strconv.Atoi(f[2])
	}
	total := 0
	for sc := bufio.NewScanner(strings.NewReader(string(acked))); sc.Scan(); {
		f := strings.Fields(sc.Text())
		n, _ := strconv.Atoi(f[2])
		total += n
		// A client ends at its first error, and that transaction may have been committed.
		if have := there[f[0]+" "+f[1]]; have < n || have > n+1 {
			return fmt.Errorf("client %s of run %s saw %d transactions committed, %d are there", f[1], f[0], n, have)
		}
	}
	sum, err := p.query(ctx, "SELECT (SELECT sum(balance) FROM accounts) = (SELECT count(*) FROM acked)")
	if err != nil || sum != "t" {
		return fmt.Errorf("the accounts do not agree with the transactions: %q %w", sum, err)
	}
	if total < 500 {
		return fmt.Errorf("only %d transactions", total)
	}
	p.out.ok("%d servers one after the other, %d recoveries after lost nodes, all %d acknowledged transactions are there", count, recoveries, total)
	return nil
}

func (p *postgres) logDatabase(t *testing.T) {
	log, err := p.query(context.WithoutCancel(t.Context()), "SELECT pg_read_file('/data/log')")
	t.Logf("the database's log: %v\n%s", err, log)
}
