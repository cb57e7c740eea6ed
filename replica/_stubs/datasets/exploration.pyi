from synod.datasets.exploration import *
