from synod.integrations.optuna import *
