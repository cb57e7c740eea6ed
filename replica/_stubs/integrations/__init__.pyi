from synod.integrations import *
