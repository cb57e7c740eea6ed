from synod.datasets.content.data import *
