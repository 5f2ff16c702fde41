"""Prints a program with random types that combine serde's attributes: generate.py SEED COUNT

Unrelated types share their field names, as in real programs. Two things are left out, because they
lose values in JSON too: nested options, and untagged variants that accept each other's values.

So is UNREAD_AND_OMITTED in one map with a flattened option, which is a known limit: if `None` arrives
as `Some` with defaults, the receiver sees exactly what it would see after a rename.
"""
import itertools
import random
import sys
from dataclasses import dataclass, field

MAX_DEPTH = 3
SCALARS = ['u32', 'u32', 'String', 'String', 'bool', 'i64', 'Vec<u8>', '[u8; 2]']
FIELD_WRAPPERS = ['{}'] * 10 + ['Option<{}>'] * 6 + ['Vec<{}>'] * 2 + ['BTreeSet<{}>', 'BTreeMap<String, {}>']
MESSAGE_WRAPPERS = ['{}', '{}', 'Option<{}>', 'HashMap<String, {}, SeededState>'] + ['HashSet<{}, SeededState>'] * 2
OMITTED = 'default, skip_serializing_if = "is_default"'
UNWRITTEN = 'default, skip_serializing'
UNREAD = 'skip_deserializing'
UNREAD_AND_OMITTED = f'{UNREAD}, {OMITTED}'
PRESENCE = [''] * 10 + [OMITTED] * 3 + [
    'default', 'default = "other_default"', 'skip', UNWRITTEN, UNREAD,
    f'{UNREAD}, default = "other_default"', UNREAD_AND_OMITTED,
]
RANDOM = 'Random::random(rng)'


@dataclass
class Type:
    name: str
    depth: int = 1
    # Whether each value is a map with only these keys, so that the type can be flattened.
    is_map: bool = True
    keys: set = field(default_factory=set)
    has_flat_option: bool = False
    has_unread_and_omitted: bool = False


def chance(probability):
    return random.random() < probability


def serde(*attributes):
    text = ', '.join(filter(None, attributes))
    return f'#[serde({text})] ' if text else ''


def naming(name):
    return [chance(0.15) and f'rename = "{name}-renamed"', chance(0.15) and f'alias = "{name}-alias"']


def nested(owner, candidates):
    inner = random.choice(candidates)
    owner.depth = max(owner.depth, inner.depth + 1)
    return inner


def field_type(owner, earlier):
    inner = nested(owner, earlier).name if earlier and chance(0.25) else random.choice(SCALARS)
    return random.choice(FIELD_WRAPPERS).format(inner)


def named_fields(owner, earlier, required=None):
    """Returns the declaration of the fields, and the expression for a random value."""
    fields = [('', required, 'u32')] if required else []
    taken = {required}
    maps = [it for it in earlier if it.is_map]
    if maps and chance(0.3):
        inner = nested(owner, maps)
        taken |= inner.keys
        is_optional = chance(0.33) and not inner.has_unread_and_omitted
        owner.has_flat_option |= is_optional or inner.has_flat_option
        owner.has_unread_and_omitted |= inner.has_unread_and_omitted
        fields.append((serde('flatten'), 'flat', f'Option<{inner.name}>' if is_optional else inner.name))
    elif chance(0.05):
        owner.is_map = False
        fields.append((serde('flatten'), 'flat', 'BTreeMap<String, u32>'))
    names = (f'f{number}' for number in itertools.count() if f'f{number}' not in taken)
    for _ in range(random.randint(1, 3)):
        kind = field_type(owner, earlier)
        # Such a pair has the same kind at each position for the writer and the reader.
        for presence in random.sample([UNREAD, UNWRITTEN], 2) if chance(0.1) else [random.choice(PRESENCE)]:
            if presence == UNREAD_AND_OMITTED and owner.has_flat_option:
                presence = UNREAD
            owner.has_unread_and_omitted |= presence == UNREAD_AND_OMITTED
            name = next(names)
            conversion = kind == 'u32' and chance(0.4) and 'with = "as_string"'
            fields.append((serde(presence, conversion, *naming(name)), name, kind))
    if chance(0.5):
        fields.reverse()
    owner.keys |= taken | {name for _, name, _ in fields}
    declaration = ', '.join(f'{attributes}{name}: {kind}' for attributes, name, kind in fields)
    return f'{{ {declaration} }}', '{ ' + ', '.join(f'{name}: {RANDOM}' for _, name, _ in fields) + ' }'


def unnamed_fields(owner, earlier, count):
    kinds = [field_type(owner, earlier) for _ in range(count)]
    if count > 1:
        kinds[-1] = serde(random.choice(PRESENCE)) + kinds[-1]
    return f'({", ".join(kinds)})', f'({", ".join([RANDOM] * count)})'


def struct(owner, earlier):
    if chance(0.1):
        owner.is_map = False
        fields, value = unnamed_fields(owner, earlier, 2)
        return f'struct {owner.name}{fields};', f'Self{value}'
    fields, value = named_fields(owner, earlier)
    return f'struct {owner.name} {fields}', f'Self {value}'


def enum(owner, earlier):
    tag = f'tag = "{owner.name}"'
    tagging = random.choice(['', '', tag, tag, f'{tag}, content = "{owner.name}-content"', 'untagged'])
    count = random.randint(2, 3)
    variants, arms = [], []
    for index in range(count):
        name = f'{owner.name}V{index}'
        is_fallback = tagging != 'untagged' and index == count - 1 and chance(0.15)
        if tagging == 'untagged' or is_fallback:
            fields, value = named_fields(owner, earlier, required=name.lower())
        elif chance(0.25):
            fields = value = ''
        elif tagging != tag and chance(0.4):
            fields, value = unnamed_fields(owner, earlier, random.randint(1, 2))
        else:
            fields, value = named_fields(owner, earlier)
        skip = index != 1 and chance(0.1) and random.choice(['skip', 'skip_serializing', UNREAD])
        variants.append(f'{serde(is_fallback and "untagged", skip, *naming(name))}{name} {fields}')
        arms.append(f'{index if index < count - 1 else "_"} => Self::{name} {value}')
    declaration = f'{serde(tagging)}enum {owner.name} {{ {", ".join(variants)} }}'
    return declaration, f'match rng.below({count}) {{ {", ".join(arms)} }}'


def main(seed, count):
    random.seed(seed)
    print('use std::collections::*;\nuse harness::*;')
    types = []
    for number in range(count):
        owner = Type(f'T{number}')
        declaration, value = random.choice([struct, struct, enum])(owner, [it for it in types if it.depth < MAX_DEPTH])
        types.append(owner)
        print(f'''
#[derive(Debug, Eq, Hash, Ord, PartialEq, PartialOrd, serde::Deserialize, serde::Serialize)]
{declaration}
impl Random for {owner.name} {{ fn random(rng: &mut Rng) -> Self {{ {value} }} }}
impl Default for {owner.name} {{ fn default() -> Self {{ Self::random(&mut Rng(0)) }} }}''')
    print('\nfn main() -> std::process::ExitCode {\n    let mut totals = Totals::default();')
    for it in types:
        print(f'    totals.check::<{random.choice(MESSAGE_WRAPPERS).format(it.name)}>();')
    print('    totals.finish()\n}')


main(sys.argv[1], int(sys.argv[2]))
