// Preloaded by test_vector_sets.py. The C library's random numbers keep their default seed.

void srand(unsigned seed) {}
void srandom(unsigned seed) {}
