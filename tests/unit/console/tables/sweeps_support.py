"""The helpers that `test_sweeps` shares with other tests."""

from itertools import product


async def log_sweep(md):
    """Eight runs, with the kinds of parameters that Transformers' Trainer logs."""
    runs = []
    for optimizer, lr, seed in product(("Adam", "SGD"), (0.001, 0.1), (0, 1)):
        name = f"{optimizer}_{lr}-{seed}"
        params = {"optimizer": optimizer, "lr": lr, "seed": seed, "opt.momentum": 0.9 * (optimizer == "SGD")}
        params |= {"_name_or_path": "", "adapter": None, "epochs": 3, "output_dir": f"out/{name}", "width": 8, "z": 1}
        async with md.execution("synod.run", name=name, params=params, tags={"synod.key": name}) as run:
            await run.log(0, {"loss": len(optimizer) - 10 * lr + seed, "epoch": 0})
            await run.log(1, {"loss": 10 * len(optimizer) + seed, "epoch": 1})
        runs.append(run.id)
    return runs
