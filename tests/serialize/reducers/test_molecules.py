"""Molecules of RDKit keep their properties, and cache keys count those that were given."""

import pytest

from parallelz.serialize import payload
from parallelz.serialize.fingerprints.values import ValueHasher

Chem = pytest.importorskip("rdkit.Chem")


def travel(value):
    data, buffers = payload.dump(value)
    return payload.load(data, [bytes(each) for each in buffers])


def key_of(value):
    return ValueHasher(lambda code: code.__qualname__).digest(value, "the item")


@pytest.mark.parametrize("kind", [Chem.Mol, Chem.RWMol])
def test_a_molecule_arrives_with_its_properties(kind):
    sent = kind(Chem.MolFromSmiles("CO methanol"))
    sent.GetAtomWithIdx(1).SetDoubleProp("charge", -0.4)
    sent.GetBondWithIdx(0).SetIntProp("rank", 3)
    sent.source = "catalogue"
    arrived = travel(sent)
    assert type(arrived) is kind
    assert (arrived.GetProp("_Name"), arrived.source) == ("methanol", "catalogue")
    assert arrived.GetAtomWithIdx(1).GetDoubleProp("charge") == -0.4
    assert arrived.GetBondWithIdx(0).GetIntProp("rank") == 3


def test_the_coordinates_of_a_molecule_are_not_rounded():
    sent, conformer = Chem.MolFromSmiles("C"), Chem.Conformer(1)
    conformer.SetAtomPosition(0, (0.1, 0.2, 0.3))
    sent.AddConformer(conformer)
    assert travel(sent).GetConformer().GetPositions().tolist() == [[0.1, 0.2, 0.3]]


def test_given_properties_change_the_key_of_a_molecule():
    molecules = [Chem.MolFromSmiles(text) for text in ("CO", "CO a", "CO b", "CO", "CO", "CO")]
    molecules[3].GetAtomWithIdx(0).SetProp("site", "a")
    molecules[4].GetBondWithIdx(0).SetProp("site", "a")
    molecules[5].SetProp("supplier", "Müller".encode("latin-1"))
    assert len({key_of(each) for each in molecules}) == len(molecules)


@pytest.mark.parametrize("text", ["C[C@H](N)O", "C[C@H](N)O aminoethanol"])
def test_using_a_molecule_does_not_change_its_key(text):
    molecule = Chem.MolFromSmiles(text)
    before = key_of(molecule)
    Chem.MolToSmiles(molecule)
    molecule.SetDoubleProp("logp", 0.5, computed=True)
    assert key_of(molecule) == before


@pytest.mark.parametrize("text", ["c1ccccc1O", "C[C@H](N)/C=C/C", "*C[CH3:1]"])
def test_a_molecule_without_given_properties_keeps_the_key_of_earlier_releases(text):
    molecule = Chem.AddHs(Chem.MolFromSmiles(text))

    class OwnPickle:
        def __reduce_ex__(self, protocol):
            return molecule.__reduce_ex__(protocol)

    assert key_of(molecule) == key_of(OwnPickle())


def test_the_numbers_and_labels_of_a_smiles_change_the_key_of_a_molecule():
    molecules = [Chem.MolFromSmiles(text) for text in ("*[CH3:1]", "*[CH3:200]", "*[CH3:1]")]
    molecules[2].GetAtomWithIdx(0).SetProp("dummyLabel", "R1")
    assert len({key_of(each) for each in molecules}) == len(molecules)


def test_a_key_iterates_no_empty_list_of_properties(monkeypatch):
    """RDKit takes long for that, and most atoms and bonds have none."""
    molecule, iterated = Chem.MolFromSmiles("CCCO propanol"), []
    kind = type(molecule.GetPropNames())
    iterate = kind.__iter__
    monkeypatch.setattr(kind, "__iter__", lambda k: iterated.append(len(k)) or iterate(k))
    key_of(molecule)
    assert iterated == [1]
