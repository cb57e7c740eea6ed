from synod.datasets import *
