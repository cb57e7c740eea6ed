from synod.datasets.detection import *
