"""Joins the frames of animation.mjs into an animated PNG. Usage: animation.py FRAMES FILE"""
import sys
from pathlib import Path

from PIL import Image

GAP = 6
directory, frames = Path(sys.argv[1]), []
for number in range(len(list(directory.glob('*-nodes.png')))):
    romeo, juliet, nodes = (Image.open(directory / f'{number}-{name}.png') for name in ('romeo', 'juliet', 'nodes'))
    frame = Image.new('RGB', frames[0].size if frames else (2 * romeo.width + GAP, romeo.height + GAP + nodes.height), 'lightgrey')
    frame.paste(romeo)
    frame.paste(juliet, (romeo.width + GAP, 0))
    frame.paste(nodes, ((frame.width - nodes.width) // 2, romeo.height + GAP))
    frames.append(frame)
# All frames of a PNG share one palette.
palette = frames[-1].quantize(method=Image.Quantize.FASTOCTREE)
first, *rest = (frame.quantize(palette=palette, dither=Image.Dither.NONE) for frame in frames)
first.save(sys.argv[2], save_all=True, append_images=rest, duration=[1800] * len(rest) + [4000], optimize=True)
