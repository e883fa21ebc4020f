# Usage: workload.py NAME DIR. Runs one workload in a new directory below DIR, and prints its figure.
import os, sqlite3, statistics, sys, tempfile, time


def timed(f):
    began = time.perf_counter()
    f()
    return time.perf_counter() - began


def commit():
    db = sqlite3.connect("db", isolation_level=None)
    db.executescript("PRAGMA journal_mode=WAL; PRAGMA synchronous=FULL; CREATE TABLE t(x)")
    return 1000 * statistics.median(timed(lambda: db.execute("INSERT INTO t VALUES (randomblob(100))")) for _ in range(500))


def write():
    chunk, fd = os.urandom(1 << 20), os.open("large", os.O_WRONLY | os.O_CREAT)
    return 256 / timed(lambda: ([os.write(fd, chunk) for _ in range(256)], os.fsync(fd)))


def each_file(flags, use):
    for i in range(5000):
        fd = os.open(str(i), flags)
        use(fd)
        os.close(fd)


def create():
    data = os.urandom(4096)
    return 5000 / timed(lambda: (each_file(os.O_WRONLY | os.O_CREAT, lambda fd: os.write(fd, data)), os.system("sync -f .")))


def read():
    create()
    return 5000 / min(timed(lambda: each_file(os.O_RDONLY, lambda fd: os.read(fd, 4096))) for _ in range(5))


with tempfile.TemporaryDirectory(dir=sys.argv[2]) as directory:
    os.chdir(directory)
    print(globals()[sys.argv[1]]())
