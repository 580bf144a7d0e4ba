// Preloaded by cluster.py. Syncs return at once.

int fsync(int fd) { return 0; }
int fdatasync(int fd) { return 0; }
