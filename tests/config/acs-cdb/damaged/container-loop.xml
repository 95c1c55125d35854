<!DOCTYPE Container [
<!ENTITY a "&b;">
<!ENTITY b "&a;">
]>
<Container ImplLang="cpp">&a;</Container>
