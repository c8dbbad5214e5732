"""Keys are validated one by one, so a section may have nothing that only its model would apply."""

from novacron.config.schema import Settings
from novacron.config.section import Section


def test_no_section_has_a_validator_or_an_alias():
    sections = Section.__subclasses__()
    assert Settings in sections
    for section in sections:
        declared = section.__pydantic_decorators__
        assert not declared.field_validators | declared.model_validators, section
        for name, field in section.model_fields.items():
            assert (field.validation_alias, field.discriminator) == (None, None), name
