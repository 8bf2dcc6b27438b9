// The least that a volume can cost: a FUSE file system with one file, which passes writes to another process, which
// writes them once, to disk space that it has written before. No log, names, locks, checksums or network. It prints its
// speed as a part of that of the current directory, for three measures of BenchmarkVolume. Run it as root, in an empty one.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/fuse.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mount.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

enum { BLOCK = 4096, MIB = 1 << 20, SIZE = 32 * MIB, ROUNDS = 15 };

static char buf[8 * MIB] __attribute__((aligned(BLOCK)));

static long must(long result, const char *what) {
	if (result < 0) {
		perror(what);
		exit(1);
	}
	return result;
}

// serve gets lengths with their data. It answers length 0 when all is on disk.
static void serve(int conn, int file) {
	int n;
	for (long at = 0; recv(conn, &n, sizeof n, MSG_WAITALL) > 0; at = (at + n) % SIZE) {
		if (n > 0) {
			must(recv(conn, buf, n, MSG_WAITALL), "receive");
			must(pwrite(file, buf, n, at), "write");
		} else {
			must(fdatasync(file), "sync");
			must(write(conn, "", 1), "answer");
		}
	}
}

static void reply(int dev, struct fuse_in_header *in, int error, void *body, size_t n) {
	struct fuse_out_header out = {sizeof out + n, -error, in->unique};
	must(writev(dev, (struct iovec[]){{&out, sizeof out}, {body, n}}, 2), "reply");
}

#define REPLY(type, ...) reply(dev, in, 0, &(struct type){__VA_ARGS__}, sizeof(struct type))

// answer is the file system. The sync of a small write begins before the program asks for it. The second block of the file
// goes to the disk without the server, as with a journal on the host.
static void answer(int dev, int conn, int journal) {
	struct fuse_attr dir = {.ino = 1, .mode = S_IFDIR | 0700, .nlink = 1}, file = {.ino = 2, .size = SIZE, .mode = S_IFREG | 0600, .nlink = 1};
	struct fuse_in_header *in = (void *)buf;
	struct fuse_write_in *w = (void *)(in + 1);
	int sync = 0, syncing = 0, direct = 0;
	long at = 0;
	while (read(dev, buf, 2 * MIB) > 0) {
		switch (in->opcode) {
		case FUSE_INIT:
			REPLY(fuse_init_out, .major = 7, .minor = 36, .max_readahead = MIB, .max_write = MIB, .max_pages = MIB / BLOCK,
			      .flags = FUSE_BIG_WRITES | FUSE_MAX_PAGES | FUSE_ASYNC_READ | FUSE_HANDLE_KILLPRIV_V2);
			break;
		case FUSE_LOOKUP:
			REPLY(fuse_entry_out, .nodeid = 2, .entry_valid = 999, .attr_valid = 999, .attr = file);
			break;
		case FUSE_GETATTR:
			REPLY(fuse_attr_out, .attr_valid = 999, .attr = in->nodeid == 1 ? dir : file);
			break;
		case FUSE_OPEN:
			REPLY(fuse_open_out, .open_flags = FOPEN_KEEP_CACHE);
			break;
		case FUSE_READ:
			reply(dev, in, 0, buf + 2 * MIB, ((struct fuse_read_in *)w)->size);
			break;
		case FUSE_WRITE:
			if ((direct = w->offset == BLOCK)) {
				REPLY(fuse_write_out, w->size);
				must(pwrite(journal, buf, BLOCK, at = (at + BLOCK) % SIZE), "write");
				must(fdatasync(journal), "sync");
				break;
			}
			if (!(syncing = w->size == BLOCK))
				REPLY(fuse_write_out, w->size);
			must(writev(conn, (struct iovec[]){{&w->size, sizeof w->size}, {w + 1, w->size}, {&sync, sizeof sync}}, 2 + syncing), "send");
			if (syncing)
				REPLY(fuse_write_out, w->size);
			break;
		case FUSE_FSYNC:
			if (!direct && !syncing)
				must(write(conn, &sync, sizeof sync), "send");
			if (!direct)
				must(read(conn, buf + MIB, 1), "receive");
			reply(dev, in, 0, NULL, 0);
			break;
		case FUSE_FORGET:
		case FUSE_BATCH_FORGET:
		case FUSE_INTERRUPT:
			break;
		default:
			reply(dev, in, ENOSYS, NULL, 0);
		}
	}
}

static void small_write(int fd) {
	must(pwrite(fd, buf, BLOCK, 0), "write");
	must(fsync(fd), "sync");
}

static void direct_write(int fd) {
	must(pwrite(fd, buf, BLOCK, BLOCK), "write");
	must(fsync(fd), "sync");
}

static void large_write(int fd) {
	for (long at = 0; at < SIZE; at += MIB)
		must(pwrite(fd, buf, MIB, at), "write");
	must(fsync(fd), "sync");
}

static void cached_read(int fd) { must(pread(fd, buf, sizeof buf, 0), "read"); }

static double now(void) {
	struct timespec t;
	clock_gettime(CLOCK_MONOTONIC, &t);
	return t.tv_sec + t.tv_nsec / 1e9;
}

static double rate(void (*measure)(int), int fd) {
	double began = now();
	int n = 0;
	for (; now() - began < 0.5; n++)
		measure(fd);
	return n / (now() - began);
}

static int ascending(const void *a, const void *b) { return (*(double *)a > *(double *)b) - (*(double *)a < *(double *)b); }

static void compare(const char *name, void (*measure)(int), int volume) {
	int local = must(open(name, O_CREAT | O_RDWR, 0600), name);
	if (measure == cached_read)
		must(write(local, buf, sizeof buf), "write");
	double parts[ROUNDS];
	for (int i = 0; i < ROUNDS; i++)
		parts[i] = rate(measure, volume) / rate(measure, local);
	qsort(parts, ROUNDS, sizeof *parts, ascending);
	printf("the least that FUSE and a server cost, %s: %.2f of a directory\n", name, parts[ROUNDS / 2]);
}

int main(void) {
	int conn[2], room = SIZE, data = must(open("data", O_CREAT | O_RDWR | O_DIRECT, 0600), "data");
	int dev = must(open("/dev/fuse", O_RDWR), "/dev/fuse");
	char options[100];
	large_write(data);
	must(socketpair(AF_UNIX, SOCK_STREAM, 0, conn), "socketpair");
	must(setsockopt(conn[0], SOL_SOCKET, SO_SNDBUFFORCE, &room, sizeof room), "setsockopt");
	snprintf(options, sizeof options, "fd=%d,rootmode=40000,user_id=0,group_id=0", dev);
	must(mkdir("mount", 0700), "mkdir");
	must(mount("floor", "mount", "fuse", 0, options), "mount");
	pid_t server = must(fork(), "fork");
	if (server == 0) {
		close(conn[0]);
		serve(conn[1], data);
		return 0;
	}
	pid_t client = must(fork(), "fork");
	if (client == 0) {
		answer(dev, conn[0], data);
		return 0;
	}
	int volume = must(open("mount/file", O_RDWR), "open");
	must(umount2("mount", MNT_DETACH), "unmount"); // so all ends with this process
	compare("fsync", small_write, volume);
	compare("fsync without the server", direct_write, volume);
	compare("write", large_write, volume);
	compare("read", cached_read, volume);

	// No process wakes another processor then. A volume cannot arrange that, since it would have to bind the app, too.
	cpu_set_t one;
	CPU_ZERO(&one);
	CPU_SET(sched_getcpu(), &one);
	pid_t all[] = {getpid(), server, client};
	for (int i = 0; i < 3; i++)
		must(sched_setaffinity(all[i], sizeof one, &one), "sched_setaffinity");
	compare("fsync on one processor", small_write, volume);
}
